"""Nodes with a token, which take each other's proofs of it across releases."""

import itertools
import os
import tempfile
import unittest

from check_keyspace import PlainRedis
from nodes import REDIS, Cluster, until

NODE = os.environ["NODE"]
RELEASE = os.environ["RELEASE"]
TOKEN = "the-token-of-clients-and-peers"


class Tokens(unittest.TestCase):
    def cluster_of(self, binary):
        work = self.enterContext(tempfile.TemporaryDirectory())
        return self.enterContext(Cluster(binary, work, [1, 2, 1], seeds=3, HYPERCACHE_AUTH_TOKEN=TOKEN, HYPERCACHE_WRITE_CONSISTENCY="ALL"))

    def assert_one_cluster(self, cluster):
        def states(node):
            return [member["State"] for member in cluster.report(node, "cluster/members")["members"]]

        until("all see all", lambda: all(states(node) == ["alive"] * len(cluster.processes) for node in cluster.processes))
        for node in cluster.processes:
            with PlainRedis(cluster.address(node, REDIS)) as client:
                self.count += 1
                replies = client.pipeline([("AUTH", TOKEN), ("INCR", "count"), ("SET", "last", node)])
                self.assertEqual(replies, ["OK", str(self.count), "OK"])

    def test_an_upgrade_and_a_rollback_keep_one_cluster(self):
        cluster, self.count = self.cluster_of(RELEASE), 0
        for binary, node in itertools.product((NODE, RELEASE), (3, 2, 1)):
            cluster.replace(node, binary)
            self.assert_one_cluster(cluster)

    def test_a_new_node_joins_seeds_of_the_other_release(self):
        for seeds, added in (RELEASE, NODE), (NODE, RELEASE):
            cluster, self.count = self.cluster_of(seeds), 0
            cluster.binary = added
            cluster.add(1)
            self.assert_one_cluster(cluster)
