"""Compares hypercache with Valkey reply by reply: alone, in transactions and in scripts, in RESP2 and RESP3."""

import os
import random
import tempfile
import unittest
from collections import Counter

import install
from nodes import REDIS, Cluster, claim_network, redis_server
from protocols import Redis
from sequences import ALL_KEYS, LARGE_WORDS, LEX_KEY, NONSENSE, WORDS, growth, request, shrinkage
from sequences import KEYS as KEYS_BY_KIND

FIRST_SEED = int(os.environ.get("SEED", "1"))
SEEDS = range(FIRST_SEED, FIRST_SEED + int(os.environ.get("SEEDS", "4")))

# Each request may go to another node, and only QUORUM promises that it then sees the last write.
QUORUM = {"HYPERCACHE_REDIS_CONSISTENCY": "QUORUM"}
TAG = "{tag}"
# The cores of each node of a cluster.
CORES = [1, 2] + [1] * (install.NODES - 2)
UNORDERED = {"SMEMBERS", "SUNION", "SINTER", "SDIFF"}
RANDOM = {"SPOP", "SRANDMEMBER", "HRANDFIELD", "ZRANDMEMBER"}
PROPER_KEYS = [*ALL_KEYS, LEX_KEY, "printed"]
# A spoilt request may take any word for a key.
KEYS = [*PROPER_KEYS, *NONSENSE]
MEMBERS = {"hash": ["HKEYS"], "list": ["LRANGE", "0", "-1"], "set": ["SMEMBERS"], "zset": ["ZRANGE", "0", "-1"]}


class Client(Redis):
    """Returns each reply as its type byte and its contents. It puts `tag` before each proper key."""

    encoding = "latin-1"

    def __init__(self, address, resp, tag=""):
        super().__init__(address)
        self.tagged = {key: tag + key for key in PROPER_KEYS}
        self("HELLO", resp)

    def pipeline(self, requests):
        return super().pipeline([[self.tagged.get(word, word) for word in request] for request in requests])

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
        self.compare_seeds([2], {}, 4000)

    def test_a_cluster_replies_as_valkey_does(self):
        self.compare_seeds(CORES, QUORUM, 800)

    def test_one_node_replies_as_valkey_does_while_collections_grow_and_shrink(self):
        self.compare_seeds([2], {}, 600, large=True)

    def test_a_cluster_replies_as_valkey_does_while_collections_grow_and_shrink(self):
        self.compare_seeds(CORES, QUORUM, 300, large=True)

    def test_one_node_replies_as_valkey_does_on_one_hash_tag(self):
        self.compare_seeds([2], install.SLOTS, 1000, tag=TAG)

    def test_a_cluster_replies_as_valkey_does_on_one_hash_tag(self):
        self.compare_seeds(CORES, install.SLOTS | QUORUM, 300, large=True, tag=TAG)

    def compare_seeds(self, cores, settings, steps, large=False, tag=""):
        self.words, self.usable_keys = LARGE_WORDS if large else WORDS, PROPER_KEYS if tag else KEYS
        with Cluster(os.environ["NODE"], self.work, cores, **install.OPTIONS | settings) as cluster:
            for seed in SEEDS:
                resp = 2 + seed % 2
                self.valkey = self.enterContext(Client(self.address, resp, tag))
                nodes = [self.enterContext(Client(cluster.address(n, REDIS), resp, tag)) for n in cluster.processes]
                for server in (self.valkey, nodes[0]):
                    server("DEL", *KEYS)
                chance = random.Random(seed)
                with self.subTest(f"SEED={seed} SEEDS=1"):
                    for step in range(steps):
                        if large and step % 8 == 0:
                            self.resize(chance, nodes, list(MEMBERS)[step // 8 % len(MEMBERS)])
                        if tag and step % 5 == 0:
                            self.step_on_tag(chance, chance.choice(nodes), chance.choice(nodes))
                        self.step(chance, chance.choice(nodes))
                        if step % 100 == 99:
                            self.compare_contents(chance.choice(nodes))

    def resize(self, chance, nodes, kind):
        """Makes a small collection large. A large one shrinks, and may grow again at once."""
        key = chance.choice(KEYS_BY_KIND[kind] + [LEX_KEY] * (kind == "zset"))
        name, *rest = MEMBERS[kind]
        reply = self.valkey(name, key, *rest)
        # The order of a set is open, and a seed must repeat its requests.
        members, requests = sorted(leaves(reply)), [["DEL", key]] * (reply[0] == "-")
        if len(members) > 300:
            requests += shrinkage(chance, kind, key, members)
        if len(members) <= 300 or chance.random() < 0.7:
            requests += growth(chance, kind, key)
        for arguments in requests:
            self.compare(chance.choice(nodes), [arguments], [arguments[0]])

    def step_on_tag(self, chance, node, other):
        """What needs one slot: MSETNX, and WATCH on other keys than those of its transaction."""
        pairs = [word for key in chance.choices(ALL_KEYS, k=2) for word in (key, "5")]
        batch = [request(chance, self.words) for _ in range(5)]
        batch = [one for one in batch if one[0] not in RANDOM and self.has_usable_keys(one)]
        if chance.random() < 0.2:
            strings = [chance.choice(["MSET", "MSETNX", "MSETNX"]), *pairs]
            self.compare(node, [["DEL", pairs[0]], strings, ["MGET", *pairs[::2]]], ["DEL", strings[0], "MGET"])
            batch += [["DEL", pairs[2]], strings, ["DEL", pairs[0]], ["MSETNX", *pairs], ["DEL", *pairs[::2]]]
        watched = chance.sample(ALL_KEYS, chance.choice([1, 2, 4]))
        self.compare(node, [["WATCH", *watched]], ["WATCH"])
        if chance.random() < 0.5:
            change = ["EXPIRE", chance.choice(watched + ALL_KEYS[::4]), str(chance.randrange(100_000, 10**9))]
            self.compare(other, [change], ["EXPIRE"])
        self.compare_transaction(node, batch)

    def step(self, chance, node):
        first, way = request(chance, self.words), chance.random()
        if first[0] in RANDOM:
            self.compare_random(node, first)
        elif way < 0.1 and self.suits_script(first):
            self.compare(node, [as_script(first)], [first[0]])
        elif way < 0.8:
            self.compare(node, [first], [first[0]])
        else:
            batch = [first, *(one for one in (request(chance, self.words) for _ in range(6)) if one[0] not in RANDOM)]
            if way < 0.9:
                self.compare(node, batch, [one[0] for one in batch])
            else:
                self.compare_transaction(node, batch)

    def suits_script(self, arguments):
        """Only well-formed requests do, since a script has to declare their keys. Lua cannot hold the largest integers."""
        if arguments[0] == "HINCRBY" and self.is_huge(arguments):
            return False
        return self.has_usable_keys(arguments)

    def has_usable_keys(self, arguments):
        kind, keys = self.valkey("COMMAND", "GETKEYS", *arguments)
        return kind == "*" and all(key and key.removeprefix(TAG) in self.usable_keys for _, key in keys)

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
        # A watched key has changed: RESP2 says so with an array that is null.
        self.assertEqual(ours[1] is None, theirs[1] is None, batch)
        if ours[0] == "*" and ours[1] is not None:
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
