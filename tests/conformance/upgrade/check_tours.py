"""An upgrade and a rollback while all nodes change one key, and two keys of one hash tag."""

import os
import re
import tempfile
import threading
import time
import unittest
import urllib.request
from concurrent.futures import ThreadPoolExecutor

from nodes import GUARD_S, REDIS, Cluster, until
from protocols import Redis

NODE = os.environ["NODE"]
RELEASE = os.environ["RELEASE"]
NODES = (1, 2, 3, 4)
REQUESTS = [("INCR", "counter")]
if os.environ["HC_PLACEMENT"] == "slots":
    REQUESTS.append(("EVAL", "redis.call('incr', KEYS[1]) return redis.call('incr', KEYS[2])", 2, "{tag}a", "{tag}b"))


class Tours(unittest.TestCase):
    def repeat(self, node, request, has_ended):
        with Redis(self.cluster.address(node, REDIS)) as client:
            while not has_ended.is_set():
                began = time.monotonic()
                reply = client(*request)
                self.replies[request].append(reply)
                if reply.startswith(b"-"):
                    self.errors.append(f"{self.step}: {request[0]} through n{node} got {reply} after {time.monotonic() - began:.3f} s")

    def contend(self, nodes, action):
        """Runs the action while clients of these nodes count, and lets them count on for a while."""
        has_ended = threading.Event()
        with ThreadPoolExecutor(len(nodes) * len(REQUESTS)) as pool:
            clients = [pool.submit(self.repeat, node, request, has_ended) for node in nodes for request in REQUESTS]
            try:
                action()
                goals = {request: len(replies) + 200 for request, replies in self.replies.items()}
                until("the clients count on", lambda: all(len(self.replies[it]) >= goals[it] for it in REQUESTS))
            finally:
                has_ended.set()
        for client in clients:
            client.result()

    def total(self, metric):
        pages = [urllib.request.urlopen(self.cluster.page(it) + "metrics", timeout=GUARD_S).read().decode() for it in NODES]
        return sum(float(it) for page in pages for it in re.findall(rf"^hypercache_dist_{metric}\b\S* (\S+)", page, re.M))

    def replace(self, node, binary):
        self.step = f"{'upgrade' if binary == NODE else 'rollback'} of n{node}"
        self.contend([it for it in NODES if it != node], lambda: self.cluster.replace(node, binary))

    def test_each_change_counts_once_through_an_upgrade_and_a_rollback(self):
        work = self.enterContext(tempfile.TemporaryDirectory())
        self.cluster = self.enterContext(Cluster(RELEASE, work, [2, 1, 1, 1]))
        self.replies = {request: [] for request in REQUESTS}
        self.errors = []
        for node in NODES:
            self.replace(node, NODE)
        self.step = "all upgraded"
        # No tour starts beside a node that is behind, and on a busy machine it would not catch up.
        until("no node is behind", lambda: self.total("behind") == 0)
        self.contend(NODES, lambda: until("tours start", lambda: self.total("tours_started_total") > 0))
        for node in NODES:
            self.replace(node, RELEASE)
            self.contend(NODES, lambda: None)
        self.assertFalse(self.errors)
        for replies in self.replies.values():
            self.assertEqual(sorted(replies), sorted(b":%d\r\n" % it for it in range(1, len(replies) + 1)))
