"""Clusters of the last release and this one, with fewer copies than three or with a changed number."""

import os
import tempfile
import unittest

from nodes import REDIS, Cluster, until
from protocols import Redis

NODE = os.environ["NODE"]
RELEASE = os.environ["RELEASE"]
KEYS = [f"key{number}" for number in range(100)]


class Copies(unittest.TestCase):
    def start(self, binary, nodes, copies, **settings):
        work = self.enterContext(tempfile.TemporaryDirectory())
        settings["HYPERCACHE_REPLICATION"] = str(copies)
        self.cluster = self.enterContext(Cluster(binary, work, [2, 1, 1, 1][:nodes], **settings))
        self.count = 0
        self.count_everywhere()

    def replace(self, number, binary, asks, has):
        def is_settled(node):
            found = self.cluster.report(node, "cluster/rebalance")
            is_whole = (found["stage"], len(found["owners"]), found.get("away", [])) == ("settled", len(self.cluster.cores), [])
            return is_whole and self.cluster.report(node, "cluster/members")["replication"] == has

        self.cluster.settings["HYPERCACHE_REPLICATION"] = str(asks)
        self.cluster.replace(number, binary)
        until(f"all nodes keep {has} copies", lambda: all(map(is_settled, self.cluster.processes)))
        self.count_everywhere()

    def count_everywhere(self):
        """Increments each key through each node, and reads it through the next."""
        for writer in self.cluster.processes:
            self.count += 1
            with Redis(self.cluster.address(writer, REDIS)) as client:
                self.assertEqual(set(client.pipeline([("INCR", key) for key in KEYS])), {b":%d\r\n" % self.count})
            with Redis(self.cluster.address(writer % len(self.cluster.cores) + 1, REDIS)) as client:
                replies = client.pipeline([("INCRBY", key, 0) for key in KEYS])
                self.assertEqual(set(replies), {b":%d\r\n" % self.count})

    def test_an_upgrade_to_three_copies_waits_for_the_last_node(self):
        self.start(RELEASE, 3, 2)
        for number, has in (3, 2), (2, 2), (1, 3):
            self.replace(number, NODE, asks=3, has=has)

    def test_a_node_that_asks_for_one_copy_keeps_those_of_the_release(self):
        self.start(RELEASE, 4, 3)
        self.replace(4, NODE, asks=1, has=3)

    def test_a_rollback_with_two_copies_keeps_every_count(self):
        self.start(NODE, 3, 2)
        for number in 3, 2, 1:
            self.replace(number, RELEASE, asks=2, has=2)

    def await_partners(self, rule, numbers):
        until(f"partners are {rule}", lambda: all(self.cluster.report(it, "cluster/partitions")["partners"] == rule for it in numbers))

    def test_each_count_survives_an_upgrade_and_a_rollback_with_fixed_partners(self):
        self.start(RELEASE, 4, 3, HYPERCACHE_PARTNERS="fixed")
        for binary in NODE, RELEASE:
            self.replace(4, binary, asks=3, has=3)
            self.await_partners("fixed", [1, 2, 3, 4])
