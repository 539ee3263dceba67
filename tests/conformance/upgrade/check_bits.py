"""Bitmaps, HyperLogLogs and dumps beside nodes of the last release, through an upgrade and a rollback."""

import os
import tempfile
import unittest

from nodes import REDIS, Cluster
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

    def count_everywhere(self):
        """Adds a member to a HyperLogLog and a bit to a bitmap through each node."""
        for number in self.cluster.processes:
            self.count += 1
            self.assertEqual(self.ask(number, "PFADD", "counter", self.count), b":1\r\n")
            self.assertEqual(self.ask(number, "SETBIT", "bitmap", self.count * 10_000, 1), b":0\r\n")
            self.assertEqual({self.ask(number, "PFCOUNT", "counter"), self.ask(number, "BITCOUNT", "bitmap")}, {b":%d\r\n" % self.count})
        (dump,) = {self.ask(number, "DUMP", "counter") for number in self.cluster.processes}
        self.assertIn(b"HYLL", dump)

    def test_bits_and_counts_survive_an_upgrade_and_a_rollback(self):
        work = self.enterContext(tempfile.TemporaryDirectory())
        self.cluster = self.enterContext(Cluster(RELEASE, work, [1] * 4, HYPERCACHE_REDIS_CONSISTENCY="QUORUM"))
        self.value, self.count = bytearray(SIZE), 0
        self.ask(1, "SET", "large", bytes(self.value))
        for binary in NODE, RELEASE:
            for number in (1, 2, 3, 4):
                self.cluster.replace(number, binary)
                self.write_everywhere()
                self.count_everywhere()
