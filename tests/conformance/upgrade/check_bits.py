"""Bitmaps, HyperLogLogs and dumps beside nodes of the last release, through an upgrade and a rollback."""

import os
import tempfile
import unittest

from nodes import REDIS, Cluster, until
from protocols import Redis

NODE, RELEASE = os.environ["NODE"], os.environ["RELEASE"]
SIZE = 100_000


class Upgrade(unittest.TestCase):
    def ask(self, number, *arguments):
        with Redis(self.cluster.address(number, REDIS)) as client:
            return client(*arguments)

    def write_everywhere(self):
        """Changes a byte of a large string through each node, and reads all of it through each."""
        for number in self.cluster.processes:
            place = self.value.count(b"x") * 1000
            self.value[place] = ord("x")
            self.assertEqual(self.ask(number, "SETRANGE", "large", place, "x"), b":%d\r\n" % SIZE)
        for number in self.cluster.processes:
            self.assertTrue(self.ask(number, "GET", "large") == b"$%d\r\n%b\r\n" % (SIZE, self.value), f"through n{number}")

    def test_the_commands_wait_for_the_last_node_and_their_bytes_survive_a_rollback(self):
        work = self.enterContext(tempfile.TemporaryDirectory())
        self.cluster = self.enterContext(Cluster(RELEASE, work, [1] * 4, HYPERCACHE_REDIS_CONSISTENCY="QUORUM"))
        self.value = bytearray(SIZE)
        self.ask(1, "SET", "large", bytes(self.value))
        self.cluster.replace(1, NODE)
        for request in (["setbit", "k", 1, 1], ["pfadd", "k"], ["dump", "k"]):
            refusal = f"'{request[0]}' cannot be used while a node runs an older release".encode()
            self.assertIn(refusal, self.ask(1, *request))
            self.assertIn(refusal, self.ask(1, "EVAL", "return redis.call(unpack(ARGV))", 1, "k", *request))
        for number in (2, 3, 4):
            self.write_everywhere()
            self.cluster.replace(number, NODE)
        until("all nodes are upgraded", lambda: all(self.ask(number, "GETBIT", "large", 1) == b":1\r\n" for number in (1, 2, 3, 4)))
        self.assertEqual(self.ask(1, "PFADD", "counter", "a", "b"), b":1\r\n")
        counter = self.ask(1, "GET", "counter")
        for number in (4, 3, 2, 1):
            self.write_everywhere()
            self.cluster.replace(number, RELEASE)
        self.write_everywhere()
        self.assertEqual(self.ask(1, "GET", "counter"), counter)
