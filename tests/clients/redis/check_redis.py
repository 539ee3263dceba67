"""Clients of Redis, and caches of frameworks, on a cluster that they take for one server.

    NODE=… python3 -m unittest check_redis
"""

import asyncio
import os
import tempfile
import unittest
from concurrent.futures import ThreadPoolExecutor

import aiocache
import django.conf
import limits
import redis
import sherlock
from flask import Flask
from flask_caching import Cache
from redis.exceptions import LockError, LockNotOwnedError, ResponseError

from nodes import REDIS, Cluster, until, until_known
from service import PROXY, behind_proxy

NODES = 3


def setUpModule():
    global work, cluster
    work = tempfile.TemporaryDirectory()
    unittest.addModuleCleanup(work.cleanup)
    cluster = unittest.enterModuleContext(behind_proxy(os.environ["NODE"], work.name, NODES))
    django.conf.settings.configure(
        CACHES={
            name: {"BACKEND": backend, "LOCATION": [url(PROXY, database)] * 2}
            for name, database, backend in [
                ("default", 1, "django.core.cache.backends.redis.RedisCache"),
                ("django_redis", 2, "django_redis.cache.RedisCache"),
            ]
        }
    )
    django.setup()


def url(node, database=0):
    return f"redis://{cluster.address(node, REDIS)}/{database}"


def run_side_by_side(work, nodes):
    with ThreadPoolExecutor() as pool:
        for done in [pool.submit(work, node) for node in nodes]:
            done.result()


class RedisPy(unittest.TestCase):
    def setUp(self):
        self.nodes = [redis.Redis.from_url(url(node)) for node in range(1, NODES + 1)]
        self.redis = self.nodes[0]
        for node in self.nodes:
            self.addCleanup(node.close)

    def test_every_node_reads_what_one_has_written(self):
        large = os.urandom(1 << 20)
        self.redis.set("large", large, ex=100)
        for node in self.nodes:
            self.assertEqual(node.get("large"), large)
            self.assertIn(node.ttl("large"), (99, 100))
        self.assertEqual(self.redis.getrange("large", -10, -1), large[-10:])

    def test_both_versions_of_the_protocol_say_the_same(self):
        for protocol in (2, 3):
            with redis.Redis.from_url(url(2), protocol=protocol) as client:
                client.mset({"a": 1, "b": 2})
                self.assertEqual(client.mget("a", "none", "b"), [b"1", None, b"2"])
                self.assertEqual(client.set("a", 3, get=True), b"1")
                self.assertEqual(client.incrbyfloat("a", 0.5), 3.5)
                self.assertEqual(client.config_get("save"), {"save": ""})
                self.assertIn("redis_version", client.info())
                self.assertEqual(client.delete("a", "b", "none"), 2)

    def test_a_transaction_is_a_batch(self):
        with self.redis.pipeline(transaction=True) as batch:
            batch.set("t", 1).incr("t").expire("t", 50).get("t")
            self.assertEqual(batch.execute(), [True, 2, True, b"2"])
        with self.redis.pipeline(transaction=False) as batch:
            for number in range(1000):
                batch.set(f"p{number}", number)
            self.assertTrue(all(batch.execute()))
        self.assertEqual(len(self.redis.mget([f"p{number}" for number in range(1000)])), 1000)

    def test_a_value_that_a_transaction_takes_goes_to_one_client(self):
        keys = [f"ticket:{number}" for number in range(50)]
        self.redis.mset(dict.fromkeys(keys, "valid"))
        taken = []

        def work(node):
            for key in keys:
                taken.append(node.pipeline().get(key).delete(key).execute()[0])

        run_side_by_side(work, self.nodes)
        self.assertEqual(taken.count(b"valid"), len(keys))

    def test_a_long_pipeline_is_written_before_its_replies_are_read(self):
        value = b"x" * 100_000
        batch = self.redis.pipeline(transaction=False).incr("runs")
        for _ in range(200):
            batch.set("page", value).get("page")
        self.assertTrue(batch.execute() == [1] + [True, value] * 200)

    def test_a_scan_sees_every_key(self):
        keys = {f"scanned:{number}".encode() for number in range(3000)}
        self.redis.mset({key: "x" for key in keys})
        self.assertEqual(set(self.nodes[1].scan_iter("scanned:*", count=50)), keys)
        self.assertEqual(set(self.nodes[2].keys("scanned:*")), keys)
        self.redis.delete(*keys)
        self.assertEqual(self.redis.keys("scanned:*"), [])

    def test_a_database_is_emptied_alone_and_on_every_node(self):
        databases = [redis.Redis.from_url(url(node, 5 + node)) for node in (1, 2)]
        for database in databases:
            self.addCleanup(database.close)
            database.mset({f"k{number}": number for number in range(100)})
        self.assertTrue(databases[0].flushdb())
        with redis.Redis.from_url(url(3, 6)) as elsewhere:
            until("all nodes have heard of the flush", lambda: elsewhere.mget([f"k{number}" for number in range(100)]) == [None] * 100)
        self.assertEqual(databases[1].dbsize(), 100)

    def test_a_lock_has_one_owner_whichever_nodes_are_asked(self):
        counted, most = 0, 0

        def work(node):
            nonlocal counted, most
            for _ in range(10):
                with node.lock("lock", timeout=30, sleep=0.01):
                    most += 1
                    self.assertEqual(most, 1)
                    counted += 1
                    most -= 1

        run_side_by_side(work, self.nodes)
        self.assertEqual(counted, 30)

    def test_a_lock_is_extended_and_lost(self):
        lock = self.redis.lock("lost", timeout=10)
        self.assertTrue(lock.acquire(blocking=False))
        self.assertFalse(self.nodes[1].lock("lost").acquire(blocking=False))
        self.assertTrue(lock.extend(20))
        self.assertIn(self.redis.ttl("lost"), (29, 30))
        self.assertTrue(lock.reacquire())
        self.assertIn(self.redis.ttl("lost"), (9, 10))
        self.nodes[1].delete("lost")
        with self.assertRaises(LockNotOwnedError):
            lock.release()
        with self.assertRaises(LockError):
            lock.release()

    def test_what_is_not_served_is_an_error(self):
        with self.assertRaisesRegex(ResponseError, "unknown command 'XADD'"):
            self.redis.xadd("stream", {"a": 1})

    def test_what_is_watched_is_changed_by_one_at_a_time(self):
        self.redis.set("watched", 0)

        def add(batch):
            number = int(batch.get("watched"))
            batch.multi()
            batch.set("watched", number + 1)
            batch.expire("watched", 100)

        def work(node):
            for _ in range(10):
                node.transaction(add, "watched")

        run_side_by_side(work, self.nodes)
        self.assertEqual(self.redis.get("watched"), b"30")
        self.assertIn(self.redis.ttl("watched"), (99, 100))

    def test_a_transfer_between_watched_keys_is_seen_whole(self):
        self.redis.mset({"payer": 30, "payee": 0})

        def transfer(batch):
            payer, payee = map(int, batch.mget("payer", "payee"))
            batch.multi()
            batch.set("payer", payer - 1).set("payee", payee + 1)

        def work(node):
            for _ in range(10):
                node.transaction(transfer, "payer", "payee")
                self.assertEqual(sum(map(int, node.pipeline().get("payer").get("payee").execute())), 30)

        run_side_by_side(work, self.nodes)
        self.assertEqual(self.redis.mget("payer", "payee"), [b"0", b"30"])

    def test_scripts_are_known_on_every_node_and_change_their_key_in_one_step(self):
        text = """
            local left = tonumber(redis.call("GET", KEYS[1]) or ARGV[1])
            if left == 0 then return redis.status_reply("NONE LEFT") end
            redis.call("SET", KEYS[1], left - 1, "EX", 100)
            return {left - 1, "left"}
        """
        script = self.redis.register_script(text)
        taken = []

        def work(node):
            for _ in range(10):
                taken.append(script(["tickets"], [20], client=node))

        run_side_by_side(work, self.nodes)
        self.assertEqual(taken.count(b"NONE LEFT"), 10)
        numbers = sorted(answer[0] for answer in taken if isinstance(answer, list))
        self.assertEqual(numbers, list(range(20)))
        self.redis.delete("tickets")


class Frameworks(unittest.TestCase):
    def test_caches_of_django(self):
        from django.core.cache import caches

        for name in ("default", "django_redis"):
            with self.subTest(name):
                cache = caches[name]
                cache.delete_many(["a", "b", "n", "o"])
                self.assertTrue(cache.add("a", {"x": [1]}, 50))
                self.assertFalse(cache.add("a", 2))
                self.assertEqual(cache.get("a"), {"x": [1]})
                self.assertEqual(cache.get_or_set("b", lambda: 5, 100), 5)
                self.assertEqual(cache.get_many(["a", "b", "none"]), {"a": {"x": [1]}, "b": 5})
                self.assertTrue(cache.touch("a", 10))
                self.assertFalse(cache.touch("none", 10))
                self.assertIn("a", cache)
                cache.set_many({"n": 1, "o": "text"}, 30)
                self.assertEqual(cache.incr("n", 4), 5)
                self.assertEqual(cache.decr("n"), 4)
                with self.assertRaises(ValueError):
                    cache.incr("none")
                self.assertTrue(cache.delete("n"))
                self.assertFalse(cache.delete("n"))
                cache.set("a", 1, -1)
                self.assertIsNone(cache.get("a"))
                cache.clear()
                until("all nodes have heard of the flush", lambda: cache.get("b") is None)

    def test_more_of_django_redis(self):
        from django.core.cache import caches

        cache = caches["django_redis"]
        cache.set("dr:1", 1, 50)
        cache.set("dr:2", 2, None)
        self.assertIn(cache.ttl("dr:1"), (49, 50))
        self.assertIsNone(cache.ttl("dr:2"))
        self.assertTrue(cache.persist("dr:1"))
        self.assertTrue(cache.expire("dr:2", 30))
        self.assertEqual(sorted(cache.keys("dr:*")), ["dr:1", "dr:2"])
        self.assertEqual(sorted(cache.iter_keys("dr:*")), ["dr:1", "dr:2"])
        with cache.lock("dr:lock", timeout=5):
            self.assertIn("dr:lock", cache.keys("dr:l*"))
        self.assertEqual(cache.delete_pattern("dr:*"), 2)

    def test_the_cache_of_flask(self):
        app = Flask("test")
        cache = Cache(app, config={"CACHE_TYPE": "RedisCache", "CACHE_REDIS_URL": url(PROXY)})
        with app.app_context():
            self.assertTrue(cache.set("flask", [1, 2]))
            self.assertEqual(cache.get("flask"), [1, 2])
            self.assertFalse(cache.add("flask", 3))
            self.assertEqual(cache.get_many("flask", "none"), [[1, 2], None])
            self.assertTrue(cache.delete("flask"))
            cache.set("flask", 1)
            self.assertTrue(cache.clear())
            until("all nodes have heard of the flush", lambda: cache.get("flask") is None)

    def test_aiocache(self):
        async def use():
            async with aiocache.RedisCache(endpoint=cluster.address(PROXY, REDIS).split(":")[0], port=REDIS) as cache:
                await cache.set("aio", "value", ttl=50)
                self.assertEqual(await cache.get("aio"), "value")
                with self.assertRaises(ValueError):
                    await cache.add("aio", "other")
                self.assertEqual(await cache.increment("aio:n", 3), 3)
                self.assertEqual(await cache.multi_get(["aio", "none"]), ["value", None])
                async with aiocache.lock.RedLock(cache, "aio:lock", lease=2):
                    self.assertTrue(await cache.exists("aio:lock-lock"))
                self.assertFalse(await cache.exists("aio:lock-lock"))
                self.assertEqual(await cache.delete("aio"), 1)
                await cache.delete("aio:n")

        asyncio.run(use())


class LocksAndCounters(unittest.TestCase):
    def test_limits(self):
        counts = limits.storage.storage_from_string(url(PROXY))
        limiter = limits.strategies.FixedWindowRateLimiter(counts)
        limit = limits.parse("3/minute")
        self.assertEqual([limiter.hit(limit, "user") for _ in range(5)], [True] * 3 + [False] * 2)
        self.assertEqual(limiter.get_window_stats(limit, "user").remaining, 0)
        limiter.clear(limit, "user")
        self.assertTrue(limiter.hit(limit, "user"))

    def test_sherlock(self):
        with redis.Redis.from_url(url(PROXY)) as one, redis.Redis.from_url(url(PROXY)) as other:
            mine = sherlock.RedisLock("sherlock", client=one, expire=10, timeout=0.1, retry_interval=0.05)
            theirs = sherlock.RedisLock("sherlock", client=other, expire=10, timeout=0.1, retry_interval=0.05)
            self.assertTrue(mine.acquire(blocking=False))
            self.assertFalse(theirs.acquire(blocking=False))
            self.assertTrue(mine.renew())
            mine.release()
            self.assertTrue(theirs.acquire(blocking=False))
            theirs.release()


class RollingRestart(unittest.TestCase):
    def test_a_client_that_reconnects_sees_no_error_and_counts_once(self):
        class ToAService(redis.Connection):
            """Connects to a node that is not being restarted, as through a Service."""

            def _connect(self):
                self.host = f"{nodes.network}.{ready}"
                return super()._connect()

        with Cluster(os.environ["NODE"], work.name, [1] * NODES) as nodes:
            ready, count = 1, 0
            with redis.Redis(host=f"{nodes.network}.1", port=REDIS) as client:
                client.connection_pool.connection_class = ToAService
                for number in range(1, NODES + 1):
                    count += 1
                    self.assertEqual(client.incr("count"), count)
                    ready = number % NODES + 1
                    process = nodes.processes[number]
                    process.terminate()
                    while process.poll() is None:
                        count += 1
                        self.assertEqual(client.incr("count"), count)
                    nodes.start(number)
                    nodes.await_ready(number)


class WhenANodeIsGone(unittest.TestCase):
    def test_a_lock_holds_while_a_node_is_gone(self):
        with redis.Redis.from_url(url(1)) as one, redis.Redis.from_url(url(2)) as other:
            lock = one.lock("held", timeout=60)
            self.assertTrue(lock.acquire(blocking=False))
            cluster.kill(NODES)
            taken = until_known(lambda: other.lock("held").acquire(blocking=False), ResponseError)
            self.assertFalse(taken)
            lock.release()
            self.assertTrue(other.lock("held", timeout=5).acquire(blocking=False))
