"""Compares scripts with Valkey.

Each line of a file in corpus/ is a script; `\\N` stands for a line end. It runs in RESP2 and RESP3, on keys of its own, with
the arguments in ARGV. After a script that succeeds, its keys must hold the same too. One that begins with `--[[fails]]`
must fail on both servers, in words that differ.
"""

import os
import random
import re
import struct
import tempfile
import unittest
from pathlib import Path

import install
from nodes import REDIS, Cluster, redis_server
from protocols import Redis

CORPUS = Path(__file__).parent / "corpus"
ARGV = ["7", "two words", "-1.5"]
FAILS = "--[[fails]]"

# Valkey has taken Redis's name and the script's SHA-1 out of these errors. We report Redis 7.2, and keep its words.
RENAMED = [
    (rb" script: [0-9a-f]{40}, on ", rb" script: on "),
    (rb"Lua redis lib command arguments", rb"Command arguments"),
    (rb"for this redis lib call", rb"for this call"),
    (rb"calling Redis command", rb"calling command"),
    (rb"Unknown Redis command called from script \('\w*'\)", rb"Unknown command called from script"),
    (rb"This Redis command", rb"This Valkey command"),
    (rb"redis\.log\(\)", rb"server.log()"),
]


def scripts(name):
    lines = (CORPUS / name).read_text().splitlines()
    return [line.replace("\\N", "\n") for line in lines if line and not line.startswith("-- ")]


def state(client, key):
    """A key's type, content and whether it expires."""
    kind = client("TYPE", key)
    whole = {b"+list\r\n": ("LRANGE", key, 0, -1), b"+zset\r\n": ("ZRANGE", key, 0, -1, "WITHSCORES")}
    sorted_members = "local members = redis.call('smembers', KEYS[1]) table.sort(members) return members"
    whole |= {b"+hash\r\n": ("HGETALL", key), b"+set\r\n": ("EVAL", sorted_members, 1, key)}
    return kind, client(*whole.get(kind, ("GET", key))), client("PTTL", key).startswith(b":-")


class Compared:
    cores = ()
    settings = ()

    @classmethod
    def setUpClass(cls):
        work = cls.enterClassContext(tempfile.TemporaryDirectory())
        settings = install.OPTIONS | dict(cls.settings, HYPERCACHE_REDIS_CONSISTENCY="QUORUM")
        cls.cluster = cls.enterClassContext(Cluster(os.environ["NODE"], work, cls.cores, **settings))
        cls.valkey = cls.cluster.address(200, REDIS)
        cls.enterClassContext(redis_server(os.environ["SERVER"], cls.valkey, work))

    def clients(self, resp=2):
        clients = [self.enterContext(Redis(address)) for address in (self.cluster.address(1, REDIS), self.valkey)]
        for client in clients:
            client("HELLO", resp)
        return clients

    def compare(self, name, key_count=1, command="EVAL"):
        corpus = scripts(name)
        self.assertTrue(corpus)
        for resp in (2, 3):
            clients = self.clients(resp)
            for number, script in enumerate(corpus):
                keys = [f"{name}:{resp}:{number}:{key}" for key in range(key_count)]
                ours, theirs = (client(command, script, key_count, *keys, *ARGV) for client in clients)
                with self.subTest(script=script, resp=resp):
                    if script.startswith(FAILS):
                        self.assertEqual((ours[:5], theirs[:5]), (b"-ERR ", b"-ERR "), (ours, theirs))
                        continue
                    for old, new in RENAMED if ours.startswith(b"-") else ():
                        ours = re.sub(old, new, ours)
                    self.assertEqual(ours, theirs, f"\n{ours}\n{theirs}")
                    # A script that fails changes nothing here, and keeps its earlier writes in Valkey.
                    for key in keys if b" script: " not in ours else ():
                        self.assertEqual(*(state(client, key) for client in clients))

    def test_the_language(self):
        self.compare("language.txt")

    def test_numbers(self):
        self.compare("numbers.txt")

    def test_commands_and_replies(self):
        self.compare("redis.txt")

    def test_libraries(self):
        self.compare("libraries.txt")

    def test_read_only_scripts(self):
        self.compare("read_only.txt", command="EVAL_RO")


class OnOneNode(Compared, unittest.TestCase):
    cores = (2,)

    def test_scripts_without_keys(self):
        self.compare("libraries.txt", key_count=0)

    def test_the_limit_of_unpack_without_keys_and_arguments(self):
        clients = self.clients()
        doubling = "local n = 999 while pcall(unpack, {}, 1, 2 * n) do n = 2 * n end return n"
        counting = "local t = {} for i = 1, 8000 do t[i] = i end return {pcall(function() return #{unpack(t, %s)} end)}"
        for script in [doubling, *(counting % bounds for bounds in ("1", "3", "1, 7997", "1, 7998", "1, 8000"))]:
            self.assertEqual(*(client("EVAL", script, 0) for client in clients), script)

    def test_random_numbers_are_printed_alike(self):
        script = """local n = struct.unpack('<d', ARGV[1])
            return {'' .. n, tostring(n), table.concat({n}), string.format('%s %.3f %g', n, n, n), cjson.encode(n), cmsgpack.pack(n)}"""
        clients, chance = self.clients(), random.Random(1)
        for _ in range(1000):
            number = round(chance.uniform(-10, 10), chance.randrange(18)) * 10.0 ** chance.randrange(-12, 24)
            replies = [client("EVAL", script, 0, struct.pack("<d", number)) for client in clients]
            self.assertEqual(*replies, number)


class OnThreeNodes(Compared, unittest.TestCase):
    cores = (1, 1, 1)

    def test_several_keys(self):
        self.compare("several_keys.txt", key_count=3)
