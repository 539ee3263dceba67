"""Four client-side caches on one node, while keys are written through the others, and those are killed and paused.

Each client is a program that answers a key on its standard input with a line: the value, read through its cache.
"""

import os
import signal
import subprocess
import sys
import tempfile
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from itertools import count

import redis
from nodes import API, GUARD_S, MEMCACHED, REDIS, Cluster, running
from protocols import ask_http, ask_memcached

KEPT = os.environ["KEPT"]
READERS = {
    "rueidis": [f"{KEPT}/rueidis-reader"],
    "redis-py": [sys.executable, "reader.py"],
    "node-redis": ["node", f"{KEPT}/reader.mjs"],
    "Lettuce": ["java", "-cp", f"{KEPT}/classes:{KEPT}/jars/*", "LettuceReader"],
}
# With four nodes and three replicas, the clients' node lacks some of these.
KEYS = [f"key{number}" for number in range(12)]
# What docs/consistency.md promises.
STALE_S_MAX = 2


class Tracking(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        work = cls.enterClassContext(tempfile.TemporaryDirectory())
        settings = {"HYPERCACHE_REDIS_COMPATIBILITY": "true", "HYPERCACHE_PEER_TIMEOUT": "1s"}
        cls.cluster = cls.enterClassContext(Cluster(os.environ["NODE"], work, [2, 1, 1, 1], **settings))
        cls.pool = cls.enterClassContext(ThreadPoolExecutor(len(READERS)))
        cls.values = count(1)
        cls.readers = {}
        for name, command in READERS.items():
            command = [*command, *cls.cluster.address(1, REDIS).split(":")]
            cls.readers[name] = cls.enterClassContext(running(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True))
        for name in READERS:
            cls.read(name, "first")

    @classmethod
    def read(cls, name, key):
        """The value, "none", or "error"."""
        reader = cls.readers[name]
        print(key, file=reader.stdin, flush=True)
        line = reader.stdout.readline()
        assert line, f"{name} has ended"
        return line.strip()

    def redis(self, node):
        return self.enterContext(redis.Redis.from_url(f"redis://{self.cluster.address(node, REDIS)}"))

    def by_redis(self, node, key, value):
        return self.redis(node).set(key, value)

    def by_http(self, node, key, value):
        return ask_http(self.cluster.address(node, API), "PUT", f"/v1/cache/{key}", value).status == 200

    def by_memcached(self, node, key, value):
        return ask_memcached(self.cluster.address(node, MEMCACHED), f"set {key} 0 0 {len(value)}\r\n{value}") == ["STORED"]

    def await_value(self, key, value):
        """Reads until every client has the value. Fails if one returns another too long after this call."""
        acknowledged = time.monotonic()

        def follow(name):
            while True:
                age = time.monotonic() - acknowledged
                read = self.read(name, key)
                if read == value:
                    return
                self.assertLess(age, GUARD_S if read == "error" else STALE_S_MAX, f"{name} reads {read} for {key}")
                time.sleep(0.005)

        list(self.pool.map(follow, READERS))

    def change_all(self, node, then=lambda: None):
        """Writes each key through a node, in turns by each protocol, and waits for all clients to follow."""
        for key, write in zip(KEYS, [self.by_redis, self.by_http, self.by_memcached] * 4, strict=True):
            value = str(next(self.values))
            self.assertTrue(write(node, key, value), key)
            if key == KEYS[-1]:
                then()
            self.await_value(key, value)

    def await_cached(self):
        """Waits until all clients read all keys without asking the node."""
        client, deadline = self.redis(1), time.monotonic() + GUARD_S
        gets = None
        while gets != (gets := client.info("commandstats")["cmdstat_get"]["calls"]):
            self.assertLess(time.monotonic(), deadline, "the clients do not cache")
            for name in READERS:
                for key in KEYS:
                    self.assertNotEqual(self.read(name, key), "error")

    def setUp(self):
        self.change_all(2)
        self.await_cached()

    def test_writes_deletes_expiry_and_flushes_reach_all_clients(self):
        self.change_all(3)
        self.await_cached()
        writer = self.redis(4)
        writer.delete(KEYS[0])
        self.await_value(KEYS[0], "none")
        writer.pexpire(KEYS[1], 300)
        self.await_value(KEYS[1], "none")
        writer.flushall()
        self.await_value(KEYS[2], "none")

    def test_a_writer_is_killed_right_after_its_acknowledgement(self):
        for victim, other in ((2, 3), (3, 4)):
            self.change_all(victim, then=lambda victim=victim: self.cluster.kill(victim))
            self.change_all(other)
            self.cluster.start(victim)
            self.cluster.await_ready(victim)
            self.await_cached()
            self.change_all(victim)

    def test_a_writer_is_paused_right_after_its_acknowledgement(self):
        process = self.cluster.processes[4]
        self.addCleanup(process.send_signal, signal.SIGCONT)
        self.change_all(4, then=lambda: process.send_signal(signal.SIGSTOP))
        self.change_all(2)
        process.send_signal(signal.SIGCONT)
        self.await_cached()
        self.change_all(3)

    def test_the_clients_own_node_restarts(self):
        self.cluster.kill(1)
        values = {key: str(next(self.values)) for key in KEYS}
        self.redis(2).mset(values)
        self.cluster.start(1)
        self.cluster.await_ready(1)
        for key, value in values.items():
            self.await_value(key, value)
        self.await_cached()
        self.change_all(2)
