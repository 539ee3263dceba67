"""Compares the bit commands, HyperLogLogs and dumps with Valkey's."""

import os
import random
import re
import tempfile
import unittest

import install
from check import QUORUM, SEEDS, Client, normal
from nodes import REDIS, Cluster, claim_network, redis_server

KEYS = ["{t}small", "{t}large", "{t}other"]
PLACES = [0, 1, 2, 3, 7, 8, 9, 15, 16, 17, 70, -1, -2, -7, -8, -9, -70, 19_999, 20_000, 160_001, -20_001, 2**63 - 1, "x", "01"]
WORDS = {
    "key": [*KEYS * 9, "{t}list", "{t}none"],
    "written": [*KEYS * 9, "{t}list"],
    "offset": [*range(70), *range(125, 131), *range(159_990, 160_030), 80_000, -1, 2**32, "x"],
    "field": [*range(20), "#0", "#1", "#7", "#2499", 159_995, -1, "#-1", "#"],
    "bit": [0, 1] * 12 + [2, -1, "x", "01"],
    "place": PLACES,
    "start": [0, 5, 15, 16, 9_000, 19_990, 20_010, -1],
    "text": ["x", "", "\xff" * 5, "\0\0", "seventeen letters", "y" * 100, "z" * 9_000],
    "unit": ["BIT", "BYTE", "bit", "BYTE", "x"],
    "type": [f"{sign}{width}" for sign in "iu" for width in (1, 2, 7, 8, 9, 32, 63)] * 3 + ["i64", "i64", "u64", "i0", "I8", "x"],
    "number": [0, 1, -1, 2, 127, 128, -128, -129, 255, 256, 2**31, 2**62, 2**63 - 1, -(2**63), 1, 1, "x"],
    "mode": ["WRAP", "SAT", "FAIL", "sat", "FAIL", "x"],
    "operator": ["AND", "OR", "XOR", "xor", "NOT", "x"],
}
CHANGE = "[OVERFLOW <mode>] SET|INCRBY <type> <field> <number> [GET <type> <field>]"
TEMPLATES = f"""
    SETBIT <written> <offset> <bit>; SETBIT <written> <offset> 1; GETBIT <key> <offset>; SETRANGE <written> <start> <text>;
    BITCOUNT <key> [<place>]; BITCOUNT <key> <place> <place> [<unit>]; BITPOS <key> <bit> [<place>];
    BITPOS <key> <bit> <place> <place> [<unit>]; BITFIELD <written> {CHANGE} {CHANGE}; BITFIELD <written> {CHANGE} [GET];
    BITFIELD|BITFIELD_RO <key> [GET <type> <field>] [OVERFLOW SAT]; BITFIELD_RO <key> SET u8 0 1; STRLEN|TTL|EXISTS|TYPE <key>;
    GETRANGE <key> <start> <start>; BITOP <operator> {KEYS[2]} <key> [<key>] [<key>]; EXPIRE <key> 9000 [NX]; PERSIST <key>;
    APPEND|GETSET {KEYS[2]} <text>; APPEND {KEYS[1]} x; GET|GETEX <key>; DEL {KEYS[0]}|{KEYS[2]}; COPY {KEYS[1]} {KEYS[2]} REPLACE
""".split(";")
# Lua cannot hold the largest integers.
SCRIPT = """local replies = {} -- setbit
    for _, words in ipairs(cmsgpack.unpack(ARGV[1])) do
        local reply = redis.pcall(unpack(words))
        replies[#replies + 1] = words[1]:find('BITFIELD') and (reply.err or #reply) or reply
    end
    return replies"""


def request(chance):
    text = re.sub(r"\[(.*?)\]", lambda found: found[1] * (chance.random() < 0.5), chance.choice(TEMPLATES))
    return [str(chance.choice(WORDS[word[1:-1]] if word[0] == "<" else word.split("|"))) for word in text.split()]


def packed(item):
    """Nested lists of strings in MessagePack."""
    if isinstance(item, str):
        return b"\xda" + len(item).to_bytes(2) + item.encode("latin-1")
    return b"\xdc" + len(item).to_bytes(2) + b"".join(map(packed, item))


class Strings(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        work = cls.enterClassContext(tempfile.TemporaryDirectory())
        network, claim = claim_network()
        cls.enterClassContext(claim)
        cls.enterClassContext(redis_server(os.environ["VALKEY"], f"{network}.1:{REDIS}", work))
        cluster = cls.enterClassContext(Cluster(os.environ["NODE"], work, [1, 2, 1, 1], **install.SLOTS, **QUORUM))
        cls.valkey = cls.enterClassContext(Client(f"{network}.1:{REDIS}", 2))
        cls.nodes = [cls.enterClassContext(Client(cluster.address(number, REDIS), 2)) for number in cluster.processes]

    def compare(self, node, *requests, names=None):
        """`names` are those of the commands whose replies the last one holds."""
        for words, *replies in zip(requests, node.pipeline(requests), self.valkey.pipeline(requests), strict=True):
            if names and words is requests[-1] and replies[0][0] == replies[1][0] == "*":
                ours, theirs = ([normal(*it) for it in zip(names, reply[1], strict=True)] for reply in replies)
            else:
                ours, theirs = (normal("" if names else words[0], reply) for reply in replies)
            self.assertTrue(ours == theirs, f"{ours!s:.300} is not {theirs!s:.300} for {words!s:.300} in {requests!s:.900}")

    def test_random_requests_on_small_and_large_strings(self):
        for seed in SEEDS:
            chance = random.Random(seed)
            with self.subTest(f"SEED={seed} SEEDS=1"):
                self.compare(self.nodes[0], ["DEL", *KEYS, "{t}list"], ["RPUSH", "{t}list", 1], ["SET", KEYS[1], chance.randbytes(20_000)])
                for _ in range(150):
                    batch, node = [request(chance) for _ in range(chance.choice([1, 3, 9]))], chance.choice(self.nodes)
                    names, way = [words[0] for words in batch], chance.randrange(3)
                    if way == 0:
                        self.compare(node, *batch)
                    elif way == 1:
                        self.compare(node, ["MULTI"], *batch, ["EXEC"], names=names)
                    else:
                        self.compare(node, ["EVAL", SCRIPT, 1, KEYS[1], packed(batch)], names=names)
                    self.compare(chance.choice(self.nodes), ["MGET", *KEYS])

    def test_counts_are_equal_and_each_uses_the_counters_of_the_other(self):
        node, added = self.nodes[0], 0
        for size in (0, 1, 50, 1_000, 1_700, 3_000, 40_000, 100_000):
            for first in range(added, size + 1, 10_000):
                elements = [f"{number}".ljust(number % 19, ".") for number in range(first, min(size, first + 10_000))]
                self.compare(node, ["PFADD", "all", *elements], ["PFADD", f"from{added}", *elements], ["PFADD", "all", *elements[:9]])
            node("SET", "swapped", self.valkey("GET", "all")[1])
            self.valkey("SET", "swapped", node("GET", "all")[1])
            self.compare(node, ["PFCOUNT", "all"], ["PFCOUNT", "swapped"], ["PFADD", "swapped", *elements[-9:]], ["PFADD", "swapped", "new"])
            self.compare(node, ["PFCOUNT", "swapped"], ["PFCOUNT", "from1", f"from{added}", "none"])
            self.compare(node, ["PFMERGE", "merged", f"from{added}", "none"], ["PFCOUNT", "merged"])
            added = size

    def test_a_malformed_counter_gets_an_error_and_stays(self):
        sparse = b"HYLL\x01" + bytes(10) + b"\x80"
        node, dense = self.nodes[1], sparse.replace(b"\x01", b"\x00")
        for value in (b"", b"text", sparse[:-1], sparse.replace(b"\x01", b"\x02"), dense + bytes(12_287), sparse + b"\x7f\xff" * 500_000, sparse + b"\x00"):
            self.compare(node, ["SET", "bad", value], ["PFCOUNT", "bad"], ["PFCOUNT", "none", "bad"], ["PFMERGE", "new", "bad"], ["EXISTS", "new"])
            self.assertEqual([node(name, "bad", "x") for name in ("PFADD", "PFMERGE")], [node("PFCOUNT", "bad")] * 2)
            self.compare(node, ["GET", "bad"])

    def test_valkey_restores_dumps(self):
        samples = [(["SET", value], ["GET"]) for value in ("", "12", "v" * 64, "v" * 16_384)]
        samples.append((["HSET", "absexp", -1, "sldexp", 6, "data", "x"], ["HGETALL"]))
        for size in (1, 64, 17_000):
            names = [f"m{number}" for number in range(size)]
            pairs = [word for number, name in enumerate(names) for word in ("-inf" if number == 9 else number / 4, name)]
            samples += [(["RPUSH", *names], ["LRANGE", 0, -1]), (["SADD", *names], ["SMEMBERS"])]
            samples += [(["HSET", *pairs], ["HMGET", *pairs[::2]]), (["ZADD", *pairs], ["ZRANGE", 0, -1, "WITHSCORES"])]
        for number, ((write, *values), (read, *options)) in enumerate(samples):
            node, key = self.nodes[number % 4], f"dumped{number}"
            self.compare(node, ["DUMP", key])
            node(write, key, *values)
            self.assertEqual(self.valkey("RESTORE", key, 0, node("DUMP", key)[1]), ("+", "OK"))
            self.compare(node, ["TYPE", key], [read, key, *options])
