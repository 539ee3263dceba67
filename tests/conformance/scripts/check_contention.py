"""Twenty clients on one key. Their replies differ from run to run, so each test checks what must hold of them: a rate, a sum
or an order. Valkey takes the same tests, which shows that they ask for no more than it gives."""

import os
import re
import tempfile
import time
import unittest
from concurrent.futures import ThreadPoolExecutor

import install
from nodes import REDIS, Cluster, redis_server
from protocols import Redis

CLIENTS, TURNS = 20, 40
ALL = list(range(1, CLIENTS * TURNS + 1))
NOW = "local t = redis.call('TIME') local now = t[1] * 1000000 + t[2] "


def numbers(reply):
    """The integers of a reply, and the strings that are integers."""
    assert not reply.startswith(b"-") and not re.search(rb"\r\n-[A-Z]", reply), reply
    return [int(number) for number in re.findall(rb"^:?(-?\d+)\r$", reply, re.MULTILINE)]


class Contended:
    addresses = ()

    def setUp(self):
        self.key = self.id()
        self.clients = [self.enterContext(Redis(self.addresses[number % len(self.addresses)])) for number in range(CLIENTS)]

    def together(self, ask, turns=TURNS):
        """The numbers in the reply to each request, by a number of its own that `ask` gets too. Each client counts up."""

        def work(index):
            return {unique: ask(self.clients[index], unique) for unique in range(index * turns + 1, (index + 1) * turns + 1)}

        with ThreadPoolExecutor(CLIENTS) as pool:
            replies = [item for own in pool.map(work, range(CLIENTS)) for item in own.items()]
        return {unique: numbers(reply) for unique, reply in replies}

    def run_script(self, script, turns=TURNS):
        return list(self.together(lambda client, unique: client("EVAL", script, 1, self.key, unique), turns).values())

    def assert_distinct(self, got, among=ALL):
        """With as many results as there are requests, that is each of them once."""
        self.assertEqual(sorted(got), sorted(set(got) & set(among)))

    def read(self, command, *arguments):
        return numbers(self.clients[0](command, self.key, *arguments))

    def test_time_follows_the_order_of_the_runs(self):
        runs = sorted(self.run_script(NOW + "return {redis.call('INCR', KEYS[1]), now}"))
        self.assert_distinct([count for count, _ in runs])
        self.assertEqual([(a, b) for a, b in zip(runs, runs[1:], strict=False) if b[1] < a[1]], [])

    def test_a_token_bucket_keeps_its_rate(self):
        rate, burst = 100, 10
        bucket = f"""{NOW} local state = redis.call('HMGET', KEYS[1], 'tokens', 'at')
            local tokens = math.min({burst}, (state[1] or {burst}) + math.max(0, now - (state[2] or now)) * {rate} / 1e6)
            local admitted = tokens >= 1 and 1 or 0
            redis.call('HSET', KEYS[1], 'tokens', tokens - admitted, 'at', now)
            return admitted"""
        began = time.monotonic()
        admitted = sum(reply[0] for reply in self.run_script(bucket, 4 * TURNS))
        self.assertLessEqual(admitted, burst + rate * (time.monotonic() - began) + 1)
        self.assertGreater(admitted, burst)

    def test_a_sliding_window_counts_every_request(self):
        window = NOW + "redis.call('ZADD', KEYS[1], now, now .. ':' .. ARGV[1]) return redis.call('ZCOUNT', KEYS[1], 0, now)"
        self.assert_distinct([count for (count,) in self.run_script(window)])

    def test_a_fixed_window_always_has_its_ttl(self):
        window = """redis.call('SET', KEYS[1], 0, 'PX', 3, 'NX') redis.call('INCR', KEYS[1])
            return redis.call('PTTL', KEYS[1])"""
        self.assertEqual([ttl for (ttl,) in self.run_script(window, 4 * TURNS) if ttl < 0], [])

    def test_a_limit_admits_exactly_its_number(self):
        limit = "return tonumber(redis.call('GET', KEYS[1]) or 0) < 100 and redis.call('INCR', KEYS[1]) or 0"
        counts = [count for (count,) in self.run_script(limit)]
        self.assert_distinct([count for count in counts if count], ALL[:100])
        self.assertLessEqual(counts.count(0), len(ALL) - 100)
        self.assertEqual(self.read("GET"), [100])

    def test_commands_scripts_and_transactions_add_up(self):
        def add(client, unique):
            if unique % 3 == 0:
                return client("HINCRBY", self.key, "sum", 1)
            if unique % 3 == 1:
                return client("EVAL", "return redis.call('HINCRBY', KEYS[1], 'sum', 1)", 1, self.key)
            client("MULTI")
            client("HINCRBY", self.key, "sum", 1)
            client("HSET", self.key, "last", unique)
            return client("EXEC")

        counts = {unique: reply[0] for unique, reply in self.together(add).items()}
        self.assert_distinct(list(counts.values()))
        by_client = sorted(counts, key=lambda unique: ((unique - 1) // TURNS, counts[unique]))
        self.assertEqual(by_client, sorted(counts))

    def test_a_list_keeps_the_order_of_its_pushes(self):
        lengths = self.together(lambda client, unique: client("RPUSH", self.key, unique))
        pushed = self.read("LRANGE", 0, -1)
        self.assert_distinct(pushed)
        self.assertEqual([pushed[length - 1] for (length,) in lengths.values()], list(lengths))

    def test_each_member_is_popped_once(self):
        for add, pop in (("RPUSH", "LPOP"), ("SADD", "SPOP")):
            self.clients[0]("DEL", self.key)
            self.clients[0](add, self.key, *ALL)
            popped = self.together(lambda client, _, pop=pop: client(pop, self.key))
            self.assert_distinct([member for (member,) in popped.values()])

    def test_swaps_form_one_chain(self):
        self.clients[0]("SET", self.key, 0)
        replaced = self.together(lambda client, unique: client("SET", self.key, unique, "GET"))
        self.assert_distinct([old for (old,) in replaced.values()] + self.read("GET"), [0, *ALL])


class OnValkey(Contended, unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        work = cls.enterClassContext(tempfile.TemporaryDirectory())
        network = cls.enterClassContext(Cluster(None, work, ()))
        cls.addresses = [network.address(200, REDIS)]
        cls.enterClassContext(redis_server(os.environ["CONTENTION_SERVER"], cls.addresses[0], work))


class OnNodes(Contended):
    cores = ()

    @classmethod
    def setUpClass(cls):
        work = cls.enterClassContext(tempfile.TemporaryDirectory())
        cluster = cls.enterClassContext(Cluster(os.environ["NODE"], work, cls.cores, **install.OPTIONS))
        cls.addresses = [cluster.address(number, REDIS) for number in cluster.processes]


class OnOneNode(OnNodes, unittest.TestCase):
    cores = (2,)


class OnACluster(OnNodes, unittest.TestCase):
    cores = (2,) * install.NODES
