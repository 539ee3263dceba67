"""Collections beside a node of release 0.2.0, through an upgrade and a rollback."""

import os
import tempfile
import unittest

from check import Client, leaves
from nodes import REDIS, Cluster, until

NODE, RELEASE = os.environ["NODE"], os.environ["SECOND_RELEASE"]
ENTRY = ["absexp", "-1", "sldexp", "600", "data", "x"]


class Upgrade(unittest.TestCase):
    def setUp(self):
        work = self.enterContext(tempfile.TemporaryDirectory())
        self.cluster = self.enterContext(Cluster(RELEASE, work, [1] * 3, HYPERCACHE_REDIS_CONSISTENCY="QUORUM"))

    def ask(self, number, *arguments):
        with Client(self.cluster.address(number, REDIS), 2) as client:
            return " ".join(leaves(client(*arguments)))

    def await_reply(self, wanted, number, *arguments):
        """A node learns a moment later what the others run."""
        until(f"{arguments} gets {wanted}", lambda: wanted in self.ask(number, *arguments))

    def test_collections_wait_for_the_last_node_and_survive_a_rollback(self):
        self.assertEqual(self.ask(3, "HSET", "old", *ENTRY), "3")
        self.cluster.replace(1, NODE)
        for request in (["SADD", "set", "a"], ["HSET", "old", "more", "1"], ["SCAN", "0", "TYPE", "hash"]):
            self.assertIn("older release", self.ask(1, *request))
        self.assertEqual(self.ask(1, "HGETALL", "old"), " ".join(ENTRY))
        self.assertEqual(self.ask(1, "HSET", "new", *ENTRY), "3")
        self.assertEqual(self.ask(3, "HMGET", "new", "absexp", "sldexp", "data"), "-1 600 x")

        self.cluster.replace(2, NODE)
        self.cluster.replace(3, NODE)
        self.await_reply("2", 1, "SADD", "set", "a", "b")
        self.assertEqual(self.ask(1, "SADD", "extended", "a", "b"), "2")

        self.cluster.replace(3, RELEASE)
        self.await_reply("older release", 1, "SCAN", "0", "TYPE", "set")
        self.assertEqual(self.ask(3, "EXPIRE", "set", "3600"), "1")
        self.assertEqual(self.ask(3, "APPEND", "extended", "c"), "6")
        self.assertEqual(self.ask(1, "SMEMBERS", "set"), "a b")
        self.assertIn("WRONGTYPE", self.ask(1, "SMEMBERS", "extended"))
