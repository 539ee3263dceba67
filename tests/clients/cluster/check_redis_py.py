"""What redis-py reports of subscribers and keys, and how it follows its primary by Sentinel."""

import os
import tempfile
import unittest

import redis
from drivers import NAMES
from nodes import GUARD_S, REDIS, REDIS_CLUSTER, Cluster, until
from redis.backoff import NoBackoff
from redis.retry import Retry

KEYS = [f"key{number}" for number in range(1000)]

if "redis-py" in NAMES:

    class RedisPy(unittest.TestCase):
        def setUp(self):
            work = self.enterContext(tempfile.TemporaryDirectory())
            cluster = Cluster(os.environ["NODE"], work, [2] * 3, redis_cluster=True, HYPERCACHE_PLACEMENT="slots")
            self.cluster = self.enterContext(cluster)
            self.await_maps()

        def endpoint(self, number, port):
            host, port = self.cluster.address(number, port).split(":")
            return host, int(port)

        def await_maps(self):
            def shards(number):
                with redis.Redis(*self.endpoint(number, REDIS_CLUSTER), driver_info=redis.DriverInfo(name="tests")) as seed:
                    return {tuple(entry[2][:2]) for entry in seed.execute_command("CLUSTER", "SLOTS")}

            until("the maps are whole", lambda: all(len(shards(number)) == 6 for number in self.cluster.processes))

        def connect(self):
            return self.enterContext(redis.RedisCluster(*self.endpoint(1, REDIS_CLUSTER), socket_timeout=GUARD_S, decode_responses=True))

        def test_numsub_counts_a_subscriber_at_any_shard(self):
            client = self.connect()
            for channel in KEYS[:8]:
                with client.pubsub() as subscriber:
                    subscriber.subscribe(channel)
                    self.assertEqual(subscriber.get_message(timeout=GUARD_S)["type"], "subscribe")
                    self.assertEqual(client.pubsub_numsub(channel), [(channel, 1)])
                    self.assertEqual(client.pubsub_numsub(channel, target_nodes=client.PRIMARIES), [(channel, 1)])

        def test_a_new_client_scans_each_key_once_after_a_rolling_restart(self):
            with redis.Redis(*self.endpoint(1, REDIS)) as plain:
                plain.mset(dict.fromkeys(KEYS, 1))
            for number in list(self.cluster.processes):
                self.cluster.replace(number, self.cluster.binary)
                self.await_maps()
            self.assertCountEqual(self.connect().scan_iter(), KEYS)

        def test_sentinel_clients_leave_a_killed_primary_at_once(self):
            numbers = {self.endpoint(number, REDIS): number for number in self.cluster.processes}
            sentinel = redis.Sentinel(list(numbers), sentinel_kwargs={"socket_timeout": GUARD_S, "retry": Retry(NoBackoff(), 0)})
            # The one retry replaces the connection that the crash has broken.
            client = self.enterContext(sentinel.master_for("mymaster", socket_timeout=GUARD_S, retry=Retry(NoBackoff(), 1)))
            client.mset(dict.fromkeys(KEYS, 1))
            self.cluster.kill(numbers[sentinel.discover_master("mymaster")])
            for key in KEYS[:100]:
                self.assertTrue(client.set(key, 2))
