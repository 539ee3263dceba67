"""Scans of collections above the value limit, which come in pages."""

import os
import random
import tempfile
import unittest

import install
from check import CORES, QUORUM, Client, leaves
from nodes import REDIS, Cluster

LIMITS = {"HYPERCACHE_VALUE_LIMIT": "64KiB", "HYPERCACHE_COLLECTION_LIMIT": "4MiB"}
# What scans, adds and removes, and the words that add a member with a number.
COMMANDS = {
    "hash": ("HSCAN", "HSET", "HDEL", lambda name, number: (name, number)),
    "set": ("SSCAN", "SADD", "SREM", lambda name, _: (name,)),
    "zset": ("ZSCAN", "ZADD", "ZREM", lambda name, number: (number, name)),
}


def names(prefix, count):
    return [f"{prefix}:{number:030}" for number in range(count)]


class Cursors(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        work = cls.enterClassContext(tempfile.TemporaryDirectory())
        cluster = cls.enterClassContext(Cluster(os.environ["NODE"], work, CORES, **install.OPTIONS, **LIMITS, **QUORUM))
        cls.nodes = [cls.enterClassContext(Client(cluster.address(n, REDIS), 2 + n % 2)) for n in cluster.processes]

    def setUp(self):
        self.chance = random.Random(int(os.environ.get("SEED", "1")))

    def ask(self, *arguments):
        """Through any node."""
        reply = self.chance.choice(self.nodes)(*arguments)
        self.assertNotEqual(reply[0], "-", reply)
        return reply

    def add(self, kind, members, number=1):
        _, add, _, words = COMMANDS[kind]
        for start in range(0, len(members), 500):
            self.ask(add, kind, *(word for name in members[start : start + 500] for word in words(name, number)))

    def remove(self, kind, members):
        for start in range(0, len(members), 500):
            self.ask(COMMANDS[kind][2], kind, *members[start : start + 500])

    def fill(self, kind, members):
        self.ask("DEL", kind)
        self.add(kind, self.chance.sample(members, len(members)))

    def scan(self, kind, *options):
        """Yields the words of each page. The first is not the last."""
        cursor = "0"
        for number in range(10_000):
            cursor, *page = leaves(self.ask(COMMANDS[kind][0], kind, cursor, "COUNT", 100, *options))
            self.assertFalse(number == 0 and cursor == "0", "the scan took one page")
            yield page
            if cursor == "0":
                return
        self.fail("the scan does not end")

    def members(self, kind, page):
        return page if kind == "set" else page[::2]

    def test_a_scan_returns_each_match_with_its_value(self):
        members = names("member", 4000)
        for kind in COMMANDS:
            with self.subTest(kind):
                self.fill(kind, members)
                words = [word for page in self.scan(kind, "MATCH", "*7") for word in page]
                self.assertEqual(set(self.members(kind, words)), set(members[7::10]))
                self.assertEqual(set(words) - set(members), set() if kind == "set" else {"1"})

    def test_a_scan_returns_every_member_that_stays_while_others_write(self):
        staying, leaving, coming = names("staying", 3000), names("leaving", 2000), names("coming", 2000)
        for kind in COMMANDS:
            with self.subTest(kind):
                self.fill(kind, staying + leaving)
                found = set()
                for number, page in enumerate(self.scan(kind)):
                    found.update(self.members(kind, page))
                    self.remove(kind, self.chance.sample(leaving, 60))
                    self.add(kind, self.chance.sample(coming, 60))
                    # In a sorted set, this moves them to either end.
                    self.add(kind, self.chance.sample(staying, 60), number * (-1) ** number)
                self.assertEqual(found - {*leaving, *coming}, set(staying))

    def test_a_scan_goes_on_when_its_collection_has_shrunk(self):
        # What stays is below the value limit: in pages, or in one piece.
        for kind, count in ((kind, count) for kind in COMMANDS for count in (800, 50)):
            with self.subTest(kind=kind, count=count):
                staying, leaving = names("staying", count), names("leaving", 3000)
                self.fill(kind, staying + leaving)
                found = set()
                for number, page in enumerate(self.scan(kind)):
                    found.update(self.members(kind, page))
                    if number == 2:
                        self.remove(kind, leaving)
                self.assertEqual(found - set(leaving), set(staying))
