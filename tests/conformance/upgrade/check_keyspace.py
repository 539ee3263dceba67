"""Counts, scans and repair in clusters of the last release and this one, and the partners that they found with."""

import collections
import itertools
import os
import tempfile
import unittest

from nodes import REDIS, Cluster, until
from protocols import Redis

NODE = os.environ["NODE"]
RELEASE = os.environ["RELEASE"]
HAS_SLOTS = os.environ["HC_PLACEMENT"] == "slots"
NODES = (1, 2, 3, 4)
SPREAD_KEYS = 12_000
# So many keys of one partition take several pages of a scan, and several spans of a repair.
CROWDED_KEYS = 1_300


def partition_by_hash(key: bytes) -> int:
    """The top 12 bits of XXH3, for a key of 8 bytes."""
    mask, prime = 2**64 - 1, 0x9FB21C651E98DF25
    word = int.from_bytes(key[4:] + key[:4], "little") ^ 0xC73AB174C5ECD5A2
    word ^= (word << 49 | word >> 15) ^ (word << 24 | word >> 40)
    word = word * prime & mask
    return ((word ^ (word >> 35) + 8) * prime & mask) >> 52


def crowded_keys() -> list[str]:
    if HAS_SLOTS:
        return [f"{{crowd}}{number}" for number in range(CROWDED_KEYS)]
    numbers = (number for number in itertools.count(10**7) if partition_by_hash(b"%d" % number) == 7)
    return [str(number) for number in itertools.islice(numbers, CROWDED_KEYS)]


class PlainRedis(Redis):
    def shown(self, reply):
        assert reply.kind != "-", reply.raw
        return reply.plain(lambda leaf: leaf.contents.decode())


class Keyspace(unittest.TestCase):
    def ask(self, node, *requests):
        with PlainRedis(self.cluster.address(node, REDIS)) as client:
            return [reply for start in range(0, len(requests), 500) for reply in client.pipeline(requests[start : start + 500])]

    def scan(self, nodes):
        """The keys of a scan that takes each page from the next of these nodes."""
        cursor, keys = "0", []
        for node in itertools.cycle(nodes):
            [(cursor, page)] = self.ask(node, ("SCAN", cursor, "COUNT", 300))
            keys += page
            if cursor == "0":
                return keys

    def stored(self, node):
        cursor = 0
        while cursor is not None:
            page = self.cluster.report(node, f"internal/keys?cursor={cursor}")
            yield from page["keys"]
            cursor = page["next_cursor"]

    def has_three_copies(self):
        copies = collections.Counter(key for node in NODES for key in self.stored(node))
        return copies == dict.fromkeys(self.keys, 3)

    def check(self, upgraded):
        for node in NODES:
            self.assertEqual(self.ask(node, ("DBSIZE",)), [str(len(self.keys))], f"through n{node}, with {upgraded} upgraded")
        self.assertCountEqual(self.scan(NODES), self.keys)
        until("each key has three copies", self.has_three_copies, pause_s=0.5)

    def test_counts_scans_and_copies_are_whole_through_an_upgrade_and_a_rollback(self):
        crowd = crowded_keys()
        self.keys = {f"key{number}" for number in range(SPREAD_KEYS)} | set(crowd)
        self.cluster = self.enterContext(Cluster(RELEASE, self.enterContext(tempfile.TemporaryDirectory()), [2, 1, 1, 1]))
        self.ask(1, *[("SET", key, "v") for key in self.keys])
        upgraded = set()
        for binary, node in itertools.product((NODE, RELEASE), NODES):
            # Each node comes back empty, and copies its keys from nodes of both releases.
            self.cluster.replace(node, binary)
            upgraded ^= {node}
            deleted = [crowd.pop(), f"key{len(self.keys) % SPREAD_KEYS}"]
            self.assertEqual(self.ask(node, ("DEL", *deleted)), ["2"])
            self.keys -= set(deleted)
            self.check(upgraded)

    def test_founders_of_both_releases_choose_the_same_partners(self):
        class Mixed(Cluster):
            def start(self, number):
                self.binary = RELEASE if number == 1 else NODE
                super().start(number)

        with tempfile.TemporaryDirectory() as work, Mixed(NODE, work, [1, 1, 1, 1]) as cluster:
            rules = [cluster.report(node, "cluster/partitions")["partners"] for node in NODES]
            self.assertEqual(rules, ["spread"] * len(NODES))
