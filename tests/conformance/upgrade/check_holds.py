"""Transactions that hold keys on nodes of both releases."""

import os
import tempfile
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import commit_record
from nodes import REDIS, Cluster, until
from protocols import Redis

NODE = os.environ["NODE"]
RELEASE = os.environ["RELEASE"]
COUNT_BOTH = ("EVAL", "redis.call('incr', KEYS[1]) return redis.call('incr', KEYS[2])", 2, "first", "second")
COUNT_FIELDS = "return redis.call('incrby', ARGV[1], #redis.call('hkeys', KEYS[1]))"


class Holds(unittest.TestCase):
    def setUp(self):
        self.work = self.enterContext(tempfile.TemporaryDirectory())

    def count(self, address, replies, has_ended):
        with Redis(address) as client:
            while not has_ended.is_set():
                replies.append(client(*COUNT_BOTH))

    def test_scripts_commit_whole_through_an_upgrade_and_a_rollback(self):
        cluster = self.enterContext(Cluster(RELEASE, self.work, [2, 1, 2, 1]))
        cluster.replace(1, NODE)
        replies, has_ended = [], threading.Event()
        with ThreadPoolExecutor(3) as pool:
            clients = [pool.submit(self.count, cluster.address(it, REDIS), replies, has_ended) for it in (1, 2, 3)]
            try:
                until("the clients count", lambda: len(replies) > 200)
                for binary in NODE, RELEASE:
                    cluster.replace(4, binary)
                    goal = len(replies) + 200
                    until("they go on", lambda goal=goal: len(replies) > goal)
            finally:
                has_ended.set()
        for client in clients:
            client.result()
        counts = sorted(int(it[1:]) for it in replies if it.startswith(b":"))
        self.assertEqual(counts, list(range(1, len(counts) + 1)))
        self.assertEqual({it for it in replies if it.startswith(b"-")}, set())
        with Redis(cluster.address(4, REDIS)) as client:
            self.assertEqual([client("INCRBY", key, 0) for key in COUNT_BOTH[3:]], [b":%d\r\n" % len(counts)] * 2)

    def test_each_release_runs_scripts_on_large_keys_for_the_other(self):
        for owners, other in (RELEASE, NODE), (NODE, RELEASE):
            with tempfile.TemporaryDirectory() as work, Cluster(owners, work, [1] * 5, HYPERCACHE_SCRIPTS="multi-key") as cluster:
                cluster.replace(5, other)
                with Redis(cluster.address(5, REDIS)) as client:
                    # The node lacks some of these hashes, which are too large to travel.
                    for number in range(20):
                        client("HSET", f"hash{number}", *(word for field in range(500) for word in (field, "v" * 100)))
                        self.assertEqual(client("EVAL", COUNT_FIELDS, 1, f"hash{number}", "sum"), b":%d\r\n" % (500 * (number + 1)))

    def test_snapshots_with_holds_open_whole_in_both_releases(self):
        folder = Path(self.work, "snapshots")
        committed = commit_record.write(NODE, folder)
        self.assertEqual(commit_record.read(NODE, folder), committed)
        self.assertEqual(commit_record.read(RELEASE, folder), committed)

    def test_an_open_batch_opens_whole_and_the_last_release_drops_it_whole(self):
        folder = Path(self.work, "snapshots")
        committed = commit_record.write(NODE, folder, ["MSET"])
        self.assertEqual(commit_record.read(NODE, folder), committed)
        before = [f"value-{int(it.removeprefix('value-')) - 1:06}" for it in committed]
        self.assertEqual(commit_record.read(RELEASE, folder), before)
