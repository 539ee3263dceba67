"""Where glide reads if it has zone affinity, and where Sentinel clients read with localZone."""

import os
import re
import tempfile
import unittest

from drivers import ALL_NAMES, NAMES, Driver
from nodes import REDIS, REDIS_CLUSTER, Cluster, until
from protocols import Redis

if "glide" in NAMES:

    class ZoneAffinity(unittest.TestCase):
        def test_glide_reads_in_its_zone_with_the_manuals_setting(self):
            work = self.enterContext(tempfile.TemporaryDirectory())
            settings = {"HYPERCACHE_PLACEMENT": "slots", "HYPERCACHE_REDIS_CLUSTER_LOCAL_ZONE": "true"}
            cluster = self.enterContext(Cluster(os.environ["NODE"], work, [1] * 6, redis_cluster=True, zones="abc", **settings))

            def ask(number, port, *words):
                with Redis(cluster.address(number, port)) as client:
                    return client(*words).decode()

            until("the map has the zone's other node", lambda: f"{cluster.network}.4" in ask(1, REDIS_CLUSTER, "CLUSTER", "SLOTS"))
            with Driver("glide", cluster.address(1, REDIS_CLUSTER), {"ZONE": cluster.zone(1)}) as glide:
                for key in range(100):
                    self.assertEqual(glide("get", key), ["none"])
            self.assertEqual([it for it in cluster.processes if "cmdstat_get:" in ask(it, REDIS, "INFO", "commandstats")], [1, 4])


class SentinelZones(unittest.TestCase):
    def test_sentinel_clients_keep_to_one_node(self):
        work = self.enterContext(tempfile.TemporaryDirectory())
        settings = {"HYPERCACHE_PLACEMENT": "slots", "HYPERCACHE_SENTINEL_LOCAL_ZONE": "true"}
        cluster = self.enterContext(Cluster(os.environ["NODE"], work, [1] * 3, redis_cluster=True, zones="abc", **settings))
        nodes = [self.enterContext(Redis(cluster.address(number, REDIS))) for number in (1, 2, 3)]

        def calls(command):
            return [sum(map(int, re.findall(rf"cmdstat_{command}:calls=(\d+)", it("INFO", "commandstats").decode()))) for it in nodes]

        def users(command, before):
            return [number for number, count in enumerate(calls(command), 1) if count > before[number - 1]]

        for name in sorted({*NAMES, "redisson", "lettuce-replicas"} & {*ALL_NAMES} - {"glide"}):
            with self.subTest(name), Driver(name, cluster.address(2, REDIS), mode="sentinel") as client:
                reads, questions = calls("get"), calls("sentinel")
                if name == "redisson":
                    until("it has polled every Sentinel", lambda it=questions: client("get", "k") and len(users("sentinel", it)) == 3)
                for _ in range(50):
                    client("get", "k")
                self.assertIn(users("get", reads), [[1], [2], [3]] if name in ("redisson", "jedis") else [[2]])
