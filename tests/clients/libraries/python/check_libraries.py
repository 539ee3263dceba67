"""Python's caches, sessions, limiters and locks, each used as two instances of an application would."""

import asyncio
import http.server
import os
import threading
import time
import unittest
import urllib.request
import uuid
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import cashews
import dogpile.cache
import flask
import flask_limiter
import flask_session
import glide
import limits
import pottery
import pylibmc
import pyrate_limiter
import redis
import redis.asyncio
import requests_cache
from fastapi_cache import FastAPICache
from fastapi_cache.backends.redis import RedisBackend
from fastapi_cache.decorator import cache as fastapi_cached

URL = f"redis://{os.environ['REDIS']}"
MEMCACHED = os.environ["MEMCACHED"]
HOST, PORT = os.environ["REDIS"].split(":")


def connect():
    return redis.Redis(HOST, int(PORT))


def unique():
    return uuid.uuid4().hex


def limiter_of(strategy):
    return strategy(limits.storage.storage_from_string(URL))


def log_limiter(name, limit):
    rates = [pyrate_limiter.Rate(limit, pyrate_limiter.Duration.HOUR)]
    return pyrate_limiter.Limiter(pyrate_limiter.RedisBucket.init(rates, connect(), name))


class Limiters(unittest.TestCase):
    def test_the_moving_window_of_limits_is_exact_under_contention(self):
        limiters = [limiter_of(limits.strategies.MovingWindowRateLimiter) for _ in range(5)]
        limit, user = limits.parse("20/hour"), unique()
        with ThreadPoolExecutor(5) as pool:
            self.assertEqual(sum(pool.map(lambda it: it.hit(limit, user), limiters * 10)), 20)
        self.assertEqual(limiters[0].get_window_stats(limit, user).remaining, 0)
        limiters[1].clear(limit, user)
        self.assertTrue(limiters[2].hit(limit, user))

    def test_pyrate_limiter(self):
        name = unique()
        with log_limiter(name, 3) as one, log_limiter(name, 3) as other:
            admitted = [it.try_acquire(blocking=False) for it in [one, other] * 3]
            self.assertEqual(admitted, [True] * 3 + [False] * 3)
            [bucket] = one.buckets()
            self.assertEqual(bucket.leak(bucket.now() + 2 * 3600 * 1000), 3)
            self.assertTrue(other.try_acquire(blocking=False))

    def test_flask_limiter_resets_its_limits(self):
        def application():
            app = flask.Flask(__name__)
            app.add_url_rule("/<user>", view_func=lambda user: user)
            limiter = flask_limiter.Limiter(
                lambda: flask.request.path, app=app, default_limits=["1/hour"], storage_uri=URL, storage_options={"key_prefix": prefix}
            )
            return app.test_client(), limiter

        def statuses():
            return {client.get(f"/{user}").status_code for user in range(30)}

        prefix = unique()
        (client, _kept), (_, other) = application(), application()
        self.assertEqual([statuses(), statuses()], [{200}, {429}])
        other.reset()
        self.assertEqual(statuses(), {200})
        self.assertEqual(other.storage.reset(), 30)


class SlidingWindowCounter(unittest.TestCase):
    def test_the_sliding_window_counter_of_limits(self):
        one, other = (limiter_of(limits.strategies.SlidingWindowCounterRateLimiter) for _ in range(2))
        limit, user = limits.parse("3/hour"), unique()
        self.assertEqual([it.hit(limit, user) for it in [one, other] * 3], [True] * 3 + [False] * 3)
        self.assertEqual(one.get_window_stats(limit, user).remaining, 0)
        one.clear(limit, user)
        self.assertTrue(other.hit(limit, user))

    def test_the_sliding_window_counter_moves_on_to_its_next_window(self):
        limiter = limiter_of(limits.strategies.SlidingWindowCounterRateLimiter)
        limit, user = limits.parse("2/second"), unique()
        began, admitted = time.monotonic(), 0
        while admitted < 6:
            self.assertLess(time.monotonic() - began, 120)
            admitted += limiter.hit(limit, user)
        self.assertGreater(time.monotonic() - began, 1.9)

    def test_the_sliding_window_counter_is_exact_under_contention(self):
        limiters = [limiter_of(limits.strategies.SlidingWindowCounterRateLimiter) for _ in range(20)]
        limit, user = limits.parse("300/hour"), unique()
        with ThreadPoolExecutor(len(limiters)) as pool:
            self.assertEqual(sum(pool.map(lambda it: it.hit(limit, user), limiters * 25)), 300)

    def test_contended_windows_move_on_without_admitting_too_much(self):
        """The first hit of a window renames its counter to the previous window's key."""
        limit, user, began = limits.parse("20/second"), unique(), time.monotonic()

        def client(_):
            limiter, admitted = limiter_of(limits.strategies.SlidingWindowCounterRateLimiter), 0
            while admitted < 12:
                self.assertLess(time.monotonic() - began, 120)
                admitted += limiter.hit(limit, user)

        with ThreadPoolExecutor(5) as pool:
            list(pool.map(client, range(5)))
        # 60 hits need a third window.
        self.assertGreater(time.monotonic() - began, 1.9)


class Caches(unittest.TestCase):
    def test_dogpile_computes_once_under_its_lock(self):
        arguments = {"url": URL, "distributed_lock": True, "thread_local_lock": False, "redis_expiration_time": 600}
        regions = [dogpile.cache.make_region().configure("dogpile.cache.redis", arguments=arguments) for _ in range(5)]
        key, computed = unique(), []

        def compute():
            computed.append(1)
            return "value"

        with ThreadPoolExecutor(5) as pool:
            self.assertEqual(set(pool.map(lambda it: it.get_or_create(key, compute), regions)), {"value"})
        self.assertEqual(computed, [1])
        regions[0].set_multi({f"{key}a": 1, f"{key}b": 2})
        self.assertEqual(regions[1].get_multi([f"{key}a", f"{key}b"]), [1, 2])
        regions[2].delete(key)
        self.assertIs(regions[3].get(key), dogpile.cache.api.NO_VALUE)

    def test_requests_cache_keeps_responses_and_redirects(self):
        class Origin(http.server.BaseHTTPRequestHandler):
            def do_GET(self):
                self.send_response(302 if self.path == "/old" else 200)
                self.send_header("Location", "/new")
                self.end_headers()

            def log_message(self, *_):
                pass

        origin = self.enterContext(http.server.HTTPServer(("127.0.0.1", 0), Origin))
        threading.Thread(target=origin.serve_forever, daemon=True).start()
        self.addCleanup(origin.shutdown)
        url, name = f"http://127.0.0.1:{origin.server_port}/old", unique()
        backends = (requests_cache.RedisCache(name, connection=connect()) for _ in range(2))
        one, other = (requests_cache.CachedSession(backend=it, expire_after=600) for it in backends)
        self.assertFalse(one.get(url).from_cache)
        self.assertTrue(other.get(url).from_cache)
        self.assertEqual(len(other.cache.redirects), 1)
        other.cache.clear()
        self.assertFalse(one.get(url).from_cache)

    def test_pylibmc_in_text_and_binary_mode(self):
        for binary in (False, True):
            with self.subTest(binary=binary):
                one, other = (pylibmc.Client([MEMCACHED], binary=binary, behaviors={"cas": True}) for _ in range(2))
                key = unique()
                self.assertTrue(one.add(key, {"a": 1}, 600))
                self.assertFalse(other.add(key, 2))
                value, cas = other.gets(key)
                self.assertEqual(value, {"a": 1})
                self.assertTrue(one.touch(key, 900))
                self.assertTrue(other.cas(key, 1, cas))
                self.assertFalse(other.cas(key, 2, cas))
                self.assertEqual((one.incr(key, 4), other.decr(key)), (5, 4))
                values = {f"{key}{number}": number for number in range(200)}
                self.assertEqual(one.set_multi(values, 600), [])
                self.assertEqual(other.get_multi([*values, "none"]), values)
                self.assertTrue(other.delete(key))
                self.assertIsNone(one.get(key))
                self.assertGreater(int(one.get_stats()[0][1]["curr_items"]), 0)


class AsyncCaches(unittest.IsolatedAsyncioTestCase):
    async def asyncSetUp(self):
        # It would log every slow step.
        asyncio.get_running_loop().set_debug(False)

    async def cashews(self):
        cache = cashews.Cache()
        cache.setup(URL)
        self.addAsyncCleanup(cache.close)
        return cache

    async def test_cashews(self):
        one, other, key = await self.cashews(), await self.cashews(), unique()
        await one.set(f"{key}:a", [1], expire=600)
        self.assertEqual(await other.get(f"{key}:a"), [1])
        self.assertEqual([await it.incr(f"{key}:n", expire=600) for it in (one, other)], [1, 2])
        async with one.lock(f"{key}-lock", expire=60):
            self.assertTrue(await other.is_locked(f"{key}-lock"))
        self.assertFalse(await other.is_locked(f"{key}-lock"))
        await other.delete_match(f"{key}:*")
        self.assertEqual(await one.get_many(f"{key}:a", f"{key}:n"), (None, None))

    async def test_the_bloom_filter_of_cashews(self):
        async def is_even(number):
            return number % 2 == 0

        name, caches = unique() + ":{number}", (await self.cashews(), await self.cashews())
        one, other = (it.bloom(name=name, capacity=100_000, false_positives=1, check_false_positive=False)(is_even) for it in caches)
        for number in range(100):
            await one.set(number)
        self.assertEqual([number for number in range(200) if await other(number)], list(range(0, 100, 2)))

    async def test_the_tags_of_cashews(self):
        one, other, tag = await self.cashews(), await self.cashews(), unique()
        keys = [f"{tag}:{number}" for number in range(150)]
        for key in keys:
            await one.set(key, 1, expire=600, tags=[tag])
        await one.set(f"{tag}:untagged", 1, expire=600)
        self.assertEqual(set(await other.get_many(*keys)), {1})
        await other.delete_tags(tag)
        self.assertEqual(set(await one.get_many(*keys)), {None})
        self.assertEqual(await one.get(f"{tag}:untagged"), 1)

    async def test_fastapi_cache(self):
        computed = []

        @fastapi_cached(expire=600)
        async def square(number: int) -> int:
            computed.append(number)
            return number * number

        prefix = unique()
        for _ in range(2):
            async with redis.asyncio.from_url(URL) as client:
                FastAPICache.reset()
                FastAPICache.init(RedisBackend(client), prefix=prefix)
                self.assertEqual(await square(3), 9)
        self.assertEqual(computed, [3])
        async with redis.asyncio.from_url(URL) as client:
            FastAPICache.reset()
            FastAPICache.init(RedisBackend(client), prefix=prefix)
            await FastAPICache.clear()
            self.assertEqual(await square(3), 9)
        self.assertEqual(computed, [3, 3])

    async def test_valkey_glide(self):
        configuration = glide.GlideClientConfiguration([glide.NodeAddress(HOST, int(PORT))])
        one, other = [await glide.GlideClient.create(configuration) for _ in range(2)]
        self.addAsyncCleanup(one.close)
        self.addAsyncCleanup(other.close)
        key = unique()
        self.assertEqual(await one.set(key, "1"), "OK")
        self.assertEqual(await other.incr(key), 2)
        self.assertEqual(await one.mget([key, "none"]), [b"2", None])
        self.assertEqual(await one.hset(f"{key}:hash", {"a": "1"}), 1)
        self.assertEqual(await other.hgetall(f"{key}:hash"), {b"a": b"1"})


class SessionsAndLocks(unittest.TestCase):
    def test_flask_session_counts_every_request(self):
        def instance():
            app = flask.Flask("test")
            app.config.update(SESSION_TYPE="redis", SESSION_REDIS=connect())
            flask_session.Session(app)

            @app.get("/")
            def count():
                flask.session["count"] = flask.session.get("count", 0) + 1
                return str(flask.session["count"])

            return app.test_client(use_cookies=False)

        headers = {}
        for number, client in enumerate([instance() for _ in range(5)] * 40, 1):
            response = client.get("/", headers=headers)
            self.assertEqual(response.text, str(number))
            headers = {"Cookie": response.headers["Set-Cookie"].split(";")[0]}

    def test_the_redlock_of_pottery(self):
        key = unique()
        mine, theirs = (pottery.Redlock(key=key, masters={connect()}, auto_release_time=60) for _ in range(2))
        self.assertTrue(mine.acquire(blocking=False))
        self.assertFalse(theirs.acquire(blocking=False))
        mine.extend()
        self.assertGreater(mine.locked(), 30)
        mine.release()
        self.assertTrue(theirs.acquire(blocking=False))


class Crashes(unittest.TestCase):
    CRASHES, CLIENTS, LIMIT = 5, 3, 20

    def test_sliding_window_logs_never_admit_too_much(self):
        """Clients use up one user's limit after another, with limits and pyrate-limiter, while each node is killed."""
        run, limit, over = unique(), limits.parse(f"{self.LIMIT}/hour"), threading.Event()
        rates = [pyrate_limiter.Rate(self.LIMIT, pyrate_limiter.Duration.HOUR)]

        def client():
            window, connection = limiter_of(limits.strategies.MovingWindowRateLimiter), connect()
            # pyrate-limiter loads its script only once, so restarted nodes must learn it from the others.
            script = pyrate_limiter.RedisBucket.init(rates, connection, run).script_hash

            def hit(user):
                if user % 2:
                    return window.hit(limit, run, str(user))
                bucket = pyrate_limiter.RedisBucket(rates, connection, f"{run}:{user}", script)
                # An item is counted only by hits with the same or a later time.
                return bucket.put(pyrate_limiter.RateItem("hit", began))

            admitted, errors, user = Counter(), Counter(), 0
            while not over.wait(0.03):
                try:
                    if hit(user):
                        admitted[user] += 1
                    else:
                        user += 1
                except redis.RedisError as error:
                    errors[f"{type(error).__name__}: {error}"] += 1
            return admitted, errors, user

        began = time.time_ns() // 1_000_000
        with ThreadPoolExecutor(self.CLIENTS) as pool:
            clients = [pool.submit(client) for _ in range(self.CLIENTS)]
            try:
                for _ in range(self.CRASHES):
                    urllib.request.urlopen(os.environ["CRASH"], b"").close()
            finally:
                over.set()
        admitted, errors, users = zip(*(it.result() for it in clients), strict=True)
        admitted, errors, users = sum(admitted, Counter()), sum(errors, Counter()), max(users)
        wasted = sum(self.LIMIT - admitted[user] for user in range(users))
        print(f"\n{admitted.total()} hits admitted for {users} users, {wasted} wasted; errors: {dict(errors)}")
        self.assertGreater(users, 2 * self.CRASHES)
        self.assertEqual(max(admitted.values()), self.LIMIT)
        # A crash may hide the reply to one hit of each client. The hit still counts, and redis-py may send it again.
        self.assertLessEqual(wasted, self.CRASHES * self.CLIENTS)
        self.assertLessEqual(errors.total(), self.CRASHES * self.CLIENTS)


if __name__ == "__main__":
    unittest.main()
