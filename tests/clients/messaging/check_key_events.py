"""Libraries that need key events, or tracking with REDIRECT or BCAST, on default settings behind a round-robin proxy."""

import asyncio
import os
import subprocess
import tempfile
import time
import unittest

import cashews
import redis
from nodes import GUARD_S, REDIS, REDIS_CLUSTER, Cluster, running
from service import PROXY, behind_proxy

KEPT, NODE = os.environ["KEPT"], os.environ["NODE"]
JAVA = ["java", "-XX:TieredStopAtLevel=1", "-cp", f"{KEPT}/classes:{KEPT}/jars/*"]
NODES = 4


class BehindProxy(unittest.TestCase):
    def setUp(self):
        work = self.enterContext(tempfile.TemporaryDirectory())
        self.cluster = self.enterContext(behind_proxy(NODE, work, NODES))
        self.address = self.cluster.address(PROXY, REDIS)

    def test_spring_session_hears_once_of_each_ended_session_through_a_rolling_restart(self):
        with running([*JAVA, "IndexedSessions", self.address], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as program:
            self.assertEqual(program.stdout.readline(), "started\n")
            for node in range(1, NODES + 1):
                self.cluster.replace(node, NODE)
            print(program.communicate("stop\n", GUARD_S)[0], end="")
            self.assertEqual(program.returncode, 0)

    def test_redisson_drops_an_expired_map(self):
        with redis.Redis.from_url(f"redis://{self.address}") as client:
            client.config_set("notify-keyspace-events", "KEx")
        subprocess.run([*JAVA, "RedissonLocalMap", "single", f"redis://{self.address}"], check=True, timeout=GUARD_S)

    def test_undici_drops_a_purged_response(self):
        subprocess.run(["node", f"{KEPT}/undici.mjs", self.address], check=True, timeout=GUARD_S)

    def test_cashews_caches_until_another_client_writes(self):
        asyncio.run(self.use_cashews())

    async def use_cashews(self):
        one, other = cashews.Cache(), cashews.Cache()
        for cache in one, other:
            # Its listener does not understand RESP3, which is redis-py's default.
            cache.setup(f"redis://{self.address}", client_side=True, suppress=False, socket_timeout=GUARD_S, protocol=2)
            await cache.init()
        nodes = [self.enterContext(redis.Redis.from_url(f"redis://{self.cluster.address(n, REDIS)}")) for n in self.cluster.processes]

        def gets():
            return sum(node.info("commandstats").get("cmdstat_get", {}).get("calls", 0) for node in nodes)

        async def await_cached(value):
            deadline = time.monotonic() + GUARD_S
            while time.monotonic() < deadline:
                before = gets()
                if await other.get("key") == value and gets() == before:
                    return
                await asyncio.sleep(0.01)
            self.fail(f"{value} is not cached")

        for value in range(5):
            await one.set("key", value)
            await await_cached(value)
        await one.expire("key", 0.3)
        await await_cached(None)
        await one.set("key", "last")
        await await_cached("last")
        nodes[0].flushdb()
        await await_cached(None)
        for cache in one, other:
            await cache.close()


class ClusterMode(unittest.TestCase):
    def test_redisson_drops_an_expired_map(self):
        work = self.enterContext(tempfile.TemporaryDirectory())
        settings = {"HYPERCACHE_PLACEMENT": "slots", "HYPERCACHE_REDIS_KEY_EVENTS": "KEx"}
        cluster = self.enterContext(Cluster(NODE, work, [2] * 3, redis_cluster=True, **settings))
        seed = f"redis://{cluster.address(1, REDIS_CLUSTER)}"
        subprocess.run([*JAVA, "RedissonLocalMap", "cluster", seed], check=True, timeout=GUARD_S)
