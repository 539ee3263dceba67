"""A rollback while transactions hold keys, which the last release knows nothing of."""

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


class Holds(unittest.TestCase):
    def setUp(self):
        self.work = self.enterContext(tempfile.TemporaryDirectory())

    def count(self, address, replies, has_ended):
        with Redis(address) as client:
            while not has_ended.is_set():
                replies.append(client(*COUNT_BOTH))

    def test_scripts_commit_whole_until_a_rollback_refuses_them(self):
        cluster = self.enterContext(Cluster(NODE, self.work, [2, 1, 2, 1]))
        replies, has_ended = [], threading.Event()
        with ThreadPoolExecutor(3) as pool:
            clients = [pool.submit(self.count, cluster.address(it, REDIS), replies, has_ended) for it in (1, 2, 3)]
            try:
                until("the clients count", lambda: len(replies) > 200)
                cluster.replace(4, RELEASE)
                until("they are refused", lambda: all(it.startswith(b"-") for it in replies[-50:]))
            finally:
                has_ended.set()
        for client in clients:
            client.result()
        counts = sorted(int(it[1:]) for it in replies if it.startswith(b":"))
        self.assertEqual(counts, list(range(1, len(counts) + 1)))
        self.assertEqual({it for it in replies if it.startswith(b"-") and b"release 0.11.0" not in it}, set())
        with Redis(cluster.address(4, REDIS)) as client:
            self.assertEqual([client("INCRBY", key, 0) for key in COUNT_BOTH[3:]], [b":%d\r\n" % len(counts)] * 2)

    def test_snapshots_with_holds_open_whole_in_both_releases(self):
        folder = Path(self.work, "snapshots")
        committed = commit_record.write(NODE, folder)
        self.assertEqual(commit_record.read(NODE, folder), committed)
        self.assertEqual(len(set(commit_record.read(RELEASE, folder))), 1)
