"""The largest string and hash of three-pods.yaml, on nodes with less memory."""

import os
import random
import subprocess
import zlib

import install
import large
from nodes import REDIS, Cluster, until
from protocols import Redis

NODE, RELEASE = os.environ["NODE"], os.environ["RELEASE"]
SETTINGS = install.size_limits(8) | {"HYPERCACHE_MEMORY_LIMIT": "1400MiB"}
PAGE = random.Random(1).randbytes(install.SIZES[8]["VALUE"] << 20)
ENTRY_BYTES = 20_000
ENTRIES = (install.SIZES[8]["COLLECTION"] << 20) // (ENTRY_BYTES + 10)


def entry(number):
    return PAGE[number:number + ENTRY_BYTES]


class Client(Redis):
    def shown(self, reply):
        return reply.plain(lambda it: it.raw if it.kind == "-" else it.contents)


class Limits(large.Check):
    def pods(self, binary, count, **settings):
        return self.enterContext(Cluster(binary, self.work, [1] * count, **SETTINGS | settings))

    def client(self, cluster, number=1):
        return self.enterContext(Client(cluster.address(number, REDIS)))

    def fill_hash(self, client, key, count):
        for first in range(0, count, 50):
            replies = client.pipeline([("HSET", key, it, entry(it)) for it in range(first, min(count, first + 50))])
            self.assertEqual(set(replies), {b"1"})

    def filled(self, count, **settings):
        cluster, self.collections = self.pods(NODE, count, **settings), ["page", "cache"]
        self.assertEqual(self.client(cluster)("SET", "page", PAGE), b"OK")
        self.fill_hash(self.client(cluster), "cache", ENTRIES)
        return cluster

    def assert_whole(self, cluster):
        for number in cluster.processes:
            client, cursor, found = self.client(cluster, number), 0, set()
            self.assertEqual(zlib.crc32(client("GET", "page")), zlib.crc32(PAGE))
            while cursor != b"0":
                cursor, page = client("HSCAN", "cache", cursor)
                found.update(name for name, value in zip(page[::2], page[1::2], strict=True) if value == entry(int(name)))
            self.assertEqual(len(found), ENTRIES)

    def test_they_outlast_restarts_scaling_and_a_rollback(self):
        cluster = self.filled(3)
        for number in cluster.processes:
            cluster.replace(number, NODE)
        for _ in range(3):
            cluster.add(1)
        until("it has settled", lambda: all(cluster.report(it, "cluster/rebalance")["stage"] == "settled" for it in cluster.processes))
        self.assert_whole(cluster)
        for number in cluster.processes:
            cluster.replace(number, RELEASE)
        self.assert_whole(cluster)

    def test_both_releases_open_their_snapshots(self):
        cluster = self.filled(3, HYPERCACHE_SNAPSHOT_DIR=self.work)
        for binary in NODE, RELEASE:
            self.restart(cluster, binary)
            self.assert_whole(cluster)

    def test_both_releases_restore_their_backups(self):
        source = self.filled(4)
        for binary in NODE, RELEASE:
            restored = self.pods(binary, 3)
            self.copy(source, restored)
            self.assert_whole(restored)

    def test_a_request_for_all_of_the_hash_says_why_it_fails(self):
        cluster = self.filled(4)
        for number in cluster.processes:
            client = self.client(cluster, number)
            for command in "HGETALL", "HVALS", "DUMP":
                self.assertIn(b"HSCAN", client(command, "cache"))
            self.assertEqual(len(client("HKEYS", "cache")), ENTRIES)

    def test_a_hash_of_64_mib_is_renamed_through_any_node(self):
        cluster = self.pods(NODE, 4)
        self.fill_hash(self.client(cluster), "next", ENTRIES // 4)
        for number in cluster.processes:
            client = self.client(cluster, number)
            replies = client.pipeline([("RENAME", "next", "{next}2"), ("RENAME", "{next}2", "other"), ("RENAME", "other", "next")])
            self.assertEqual([*replies, int(client("HLEN", "next"))], [b"OK"] * 3 + [ENTRIES // 4])

    def test_django_and_redisson_use_them(self):
        environment = os.environ | {"REDIS": self.pods(NODE, 3).address(1, REDIS)}
        subprocess.run(["tests/clients/libraries/parts", "large_values"], env=environment, check=True)
