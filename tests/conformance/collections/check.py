"""Compares hypercache with Valkey reply by reply: alone, in transactions and in scripts, in RESP2 and RESP3."""

import os
import random
import tempfile
import unittest
from collections import Counter

from nodes import REDIS, Cluster, claim_network, redis_server
from protocols import Redis
from sequences import ALL_KEYS, LEX_KEY, NONSENSE, request

FIRST_SEED = int(os.environ.get("SEED", "1"))
SEEDS = range(FIRST_SEED, FIRST_SEED + int(os.environ.get("SEEDS", "4")))

SCRIPTS = {"HYPERCACHE_SCRIPTS": "multi-key"}
UNORDERED = {"SMEMBERS", "SUNION", "SINTER", "SDIFF"}
RANDOM = {"SPOP", "SRANDMEMBER", "HRANDFIELD", "ZRANDMEMBER"}
# A spoilt request may take any word for a key.
KEYS = [*ALL_KEYS, LEX_KEY, "printed", *NONSENSE]


class Client(Redis):
    """Returns each reply as its type byte and its contents."""

    encoding = "latin-1"

    def __init__(self, address, resp):
        super().__init__(address)
        self("HELLO", resp)

    def shown(self, reply):
        kind, contents, _ = reply
        if isinstance(contents, list):
            return kind, [self.shown(item) for item in contents]
        return kind, None if contents is None else contents.decode(self.encoding)


def normal(name, reply):
    """A reply without what Redis leaves open."""
    kind, contents = reply
    if kind == "-":
        return reply
    if name == "TTL":
        return kind, min(int(contents), 1)
    if name == "SSCAN":
        return kind, [contents[0], normal("SMEMBERS", contents[1])]
    if isinstance(contents, list):
        items = [normal("", item) for item in contents]
        return kind, sorted(items) if name in UNORDERED else items
    # The sign of a zero score depends on the encoding that Valkey uses at the moment.
    return kind, "0" if contents == "-0" else contents


def shape(reply):
    kind, contents = reply
    if isinstance(contents, list):
        return kind, [shape(item) for item in contents]
    return kind, contents if kind == "-" else contents is None


def leaves(reply):
    contents = reply[1]
    if isinstance(contents, list):
        return [leaf for item in contents for leaf in leaves(item)]
    return [] if contents is None else [contents]


def as_script(arguments):
    keys = list(dict.fromkeys(word for word in arguments[1:] if word and word in KEYS))
    return ["EVAL", "return redis.pcall(unpack(ARGV))", str(len(keys)), *keys, *arguments]


class Comparison(unittest.TestCase):
    maxDiff = 4000

    def setUp(self):
        self.work = self.enterContext(tempfile.TemporaryDirectory())
        network, claim = claim_network()
        self.enterContext(claim)
        self.address = f"{network}.1:{REDIS}"
        # In its compact encodings Valkey keeps the order of fields, and scans in one page.
        compact = [f"--{kind}-max-listpack-{limit} 1000000" for kind in ("hash", "set", "zset") for limit in ("entries", "value")]
        options = f"{' '.join(compact)} --set-max-intset-entries 0".split()
        self.enterContext(redis_server(os.environ["VALKEY"], self.address, self.work, *options))

    def test_one_node_replies_as_valkey_does(self):
        self.compare_seeds(Cluster(os.environ["NODE"], self.work, [2], **SCRIPTS), 4000)

    def test_five_nodes_reply_as_valkey_does(self):
        # Each request may go to another node, and only QUORUM promises that it then sees the last write.
        settings = SCRIPTS | {"HYPERCACHE_REDIS_CONSISTENCY": "QUORUM"}
        self.compare_seeds(Cluster(os.environ["NODE"], self.work, [1, 2, 1, 1, 1], **settings), 800)

    def compare_seeds(self, cluster, steps):
        with cluster:
            for seed in SEEDS:
                resp = 2 + seed % 2
                self.valkey = self.enterContext(Client(self.address, resp))
                nodes = [self.enterContext(Client(cluster.address(n, REDIS), resp)) for n in cluster.processes]
                for server in (self.valkey, nodes[0]):
                    server("DEL", *KEYS)
                chance = random.Random(seed)
                with self.subTest(f"SEED={seed} SEEDS=1"):
                    for step in range(steps):
                        self.step(chance, chance.choice(nodes))
                        if step % 100 == 99:
                            self.compare_contents(chance.choice(nodes))

    def step(self, chance, node):
        first, way = request(chance), chance.random()
        if first[0] in RANDOM:
            self.compare_random(node, first)
        elif way < 0.1 and self.suits_script(first):
            self.compare(node, [as_script(first)], [first[0]])
        elif way < 0.8:
            self.compare(node, [first], [first[0]])
        else:
            batch = [first, *(one for one in (request(chance) for _ in range(6)) if one[0] not in RANDOM)]
            if way < 0.9:
                self.compare(node, batch, [one[0] for one in batch])
            else:
                self.compare_transaction(node, batch)

    def suits_script(self, arguments):
        """Only well-formed requests do, since a script has to declare their keys. Lua cannot hold the largest integers."""
        if arguments[0] == "HINCRBY" and self.is_huge(arguments):
            return False
        kind, keys = self.valkey("COMMAND", "GETKEYS", *arguments)
        return kind == "*" and all(key and key in KEYS for _, key in keys)

    def is_huge(self, arguments):
        stored = self.valkey("HGET", *arguments[1:3])[1] or ""
        return any(len(number) > 15 for number in (stored, arguments[-1]))

    def compare(self, node, requests, names):
        replies = zip(requests, names, node.pipeline(requests), self.valkey.pipeline(requests), strict=True)
        for arguments, name, ours, theirs in replies:
            self.assert_same(arguments, name, ours, theirs)

    def assert_same(self, arguments, name, ours, theirs):
        self.assertEqual(normal(name, ours), normal(name, theirs), [word[:40] for word in arguments])

    def compare_transaction(self, node, batch):
        requests = [["MULTI"], *batch, ["EXEC"]]
        (*our_queue, ours), (*their_queue, theirs) = node.pipeline(requests), self.valkey.pipeline(requests)
        self.assertEqual((our_queue, ours[0]), (their_queue, theirs[0]))
        if ours[0] == "*":
            for arguments, our, their in zip(batch, ours[1], theirs[1], strict=True):
                self.assert_same(arguments, arguments[0], our, their)

    def compare_random(self, node, arguments):
        """The reply has the form of Valkey's, and elements that the key has. What SPOP took is removed from both."""
        name, key, *rest = arguments
        everything = leaves(self.valkey("SRANDMEMBER" if name == "SPOP" else name, key, "100000", *rest[1:]))
        ours = node(*arguments)
        if name == "SPOP":
            self.valkey.pipeline([["DEL", "copy"], ["COPY", key, "copy"]])
            theirs = self.valkey(name, "copy", *rest)
        else:
            theirs = self.valkey(*arguments)
        self.assertEqual(shape(ours), shape(theirs), arguments)
        if ours[0] == "-":
            return
        size = max(len(rest), 1)
        picked, known = (Counter(zip(*[iter(words)] * size, strict=True)) for words in (leaves(ours), everything))
        self.assertLessEqual(set(picked), set(known), arguments)
        if rest and not rest[0].startswith("-"):
            self.assertLessEqual(picked, known, arguments)
        if name == "SPOP" and picked:
            self.valkey("SREM", key, *leaves(ours))

    def compare_contents(self, node):
        for key in [*ALL_KEYS, LEX_KEY]:
            reads = [["TYPE"], ["TTL"], ["GET"], ["HGETALL"], ["SMEMBERS"], ["LRANGE", "0", "-1"], ["ZRANGE", "0", "-1", "WITHSCORES"]]
            self.compare(node, [[name, key, *rest] for name, *rest in reads], [read[0] for read in reads])
