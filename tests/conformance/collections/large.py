"""A large collection of each type, whose contents follow from the number of writes that it has had."""

import contextlib
import json
import os
import subprocess
import tempfile
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor

from nodes import API, GUARD_S, REDIS, Cluster, until
from protocols import Redis

NODE = os.environ["NODE"]
KINDS = ("hash", "list", "set", "zset")
# With the default value limit, and the memory for collections above it.
RAISED = {"HYPERCACHE_COLLECTION_LIMIT": "8MiB", "HYPERCACHE_MEMORY_LIMIT": "256MiB"}
PUSH_ONCE = "return redis.call('LPOS', KEYS[1], ARGV[1]) or redis.call('RPUSH', KEYS[1], ARGV[1])"
PASSING_ERRORS = ("LOADING", "NOREPLICAS", "TRYAGAIN", "UNKNOWN")


class Refusal(Exception):
    pass


class Client(Redis):
    """Returns strings, lists and None, and raises errors."""

    def shown(self, reply):
        if reply.kind == "-":
            raise Refusal(reply.contents.decode())
        return reply.plain(lambda leaf: leaf.contents.decode())


class Collection:
    """It begins with `size` members. Its writes add one and remove one in turn, and each can be repeated."""

    def __init__(self, kind, size, width, key=None):
        self.kind, self.size, self.width, self.key = kind, size, width, key or kind
        self.writes = 0

    def name(self, number):
        return f"{number}:".ljust(self.width, ".")

    def score(self, number):
        return number * 7919 % 1000

    def adding(self, numbers):
        match self.kind:
            case "hash":
                return ["HSET", self.key, *(word for number in numbers for word in (self.name(number), number))]
            case "zset":
                return ["ZADD", self.key, *(word for number in numbers for word in (self.score(number), self.name(number)))]
        return ["SADD" if self.kind == "set" else "RPUSH", self.key, *map(self.name, numbers)]

    def fill(self, client):
        for start in range(0, self.size, 500):
            client(*self.adding(range(start, min(start + 500, self.size))))

    def removed(self, write):
        """One of the first members, from all over the collection."""
        return write // 2 * 7919 % self.size

    def next_write(self):
        if self.writes % 2:
            remove = {"hash": "HDEL", "list": "LREM", "set": "SREM", "zset": "ZREM"}[self.kind]
            return [remove, self.key, *[1] * (self.kind == "list"), self.name(self.removed(self.writes))]
        number = self.size + self.writes
        return ["EVAL", PUSH_ONCE, 1, self.key, self.name(number)] if self.kind == "list" else self.adding([number])

    def contents(self, writes=None):
        """What `read` returns after so many writes, or after all."""
        writes = self.writes if writes is None else writes
        gone = {self.removed(write) for write in range(1, writes, 2)}
        numbers = [number for number in [*range(self.size), *range(self.size, self.size + writes, 2)] if number not in gone]
        if self.kind == "zset":
            return [word for score, name in sorted((self.score(n), self.name(n)) for n in numbers) for word in (name, str(score))]
        return [str(word) for word in self.adding(numbers)[2:]]

    def read(self, client):
        reads = {"hash": ["HGETALL"], "list": ["LRANGE", 0, -1], "set": ["SMEMBERS"], "zset": ["ZRANGE", 0, -1, "WITHSCORES"]}
        name, *rest = reads[self.kind]
        return client(name, self.key, *rest)


class Check(unittest.TestCase):
    def setUp(self):
        self.work = self.enterContext(tempfile.TemporaryDirectory())
        self.collections = []
        # Held during a write, and by whoever needs the collections to stand still.
        self.lock = threading.Lock()

    def cluster(self, binary, nodes, snapshots=False, **settings):
        if snapshots:
            settings["HYPERCACHE_SNAPSHOT_DIR"] = tempfile.mkdtemp(dir=self.work)
        return self.enterContext(Cluster(binary, self.work, [2, 1, 1, 1, 1][:nodes], **settings))

    def client(self, cluster, number=1):
        return Client(cluster.address(number, REDIS))

    def fill(self, cluster, size, width):
        self.collections = [Collection(kind, size, width) for kind in KINDS]
        with self.client(cluster) as client:
            for collection in self.collections:
                collection.fill(client)

    def write(self, cluster, turns):
        """Writes to each collection so many times, through one node after another."""
        for collection in self.collections * turns:
            with self.lock, self.client(cluster, 1 + collection.writes % len(cluster.cores)) as client:
                client(*collection.next_write())
                collection.writes += 1

    @contextlib.contextmanager
    def writing(self, cluster, restarts=True):
        """Writes throughout the block, and repeats what a stopping or starting node does not answer. It yields a function
        that waits until each node has been sent further writes."""
        done = threading.Event()

        def write_on():
            turn = 0
            while not done.wait(0.005):
                collection, turn = min(self.collections, key=lambda one: one.writes), turn + 1
                try:
                    with self.lock, self.client(cluster, 1 + turn % len(cluster.cores)) as client:
                        client(*collection.next_write())
                        collection.writes += 1
                except Refusal as refusal:
                    if not restarts or not any(code in str(refusal) for code in PASSING_ERRORS):
                        raise
                # The client asserts that its connection stays open.
                except (ConnectionError, AssertionError):
                    if not restarts:
                        raise

        def await_writes():
            wanted = self.collections[0].writes + 2 * len(cluster.cores)
            until("the writes go on", lambda: writer.done() or self.collections[0].writes > wanted)
            if writer.done():
                writer.result()

        with ThreadPoolExecutor() as pool:
            writer = pool.submit(write_on)
            try:
                await_writes()
                yield await_writes
                await_writes()
            finally:
                done.set()
            writer.result()

    def assert_whole(self, cluster):
        """At ONE each owner answers from its own replica, which may take a moment to catch up."""
        with self.lock:
            for collection in self.collections:
                wanted = collection.contents()
                for number in cluster.processes:
                    with self.client(cluster, number) as client:
                        until(f"n{number} has all of {collection.key}", lambda c=collection, w=wanted: c.read(client) == w)

    def restart(self, cluster, binary):
        """Stops all nodes at once, so that only their snapshots have the data."""
        for process in cluster.processes.values():
            process.terminate()
        for process in cluster.processes.values():
            self.assertEqual(process.wait(GUARD_S), 0)
        cluster.binary = binary
        for number in cluster.processes:
            cluster.start(number)
        for number in cluster.processes:
            cluster.await_ready(number)

    def copy(self, source, destination):
        """Through a backup, which each cluster's own release writes or reads."""
        backup = f"{tempfile.mkdtemp(dir=self.work)}/backup"
        urls = [f"http://{cluster.address(1, API)}" for cluster in (source, destination)]
        for binary, *ends in (source.binary, urls[0], backup), (destination.binary, backup, urls[1]):
            ran = subprocess.run([binary, "copy", "--json", *ends], env={}, capture_output=True, text=True, check=False)
            self.assertEqual(ran.returncode, 0, ran.stdout + ran.stderr)
            self.assertEqual(json.loads(ran.stdout)["copied"], len(self.collections), ran.stdout)
