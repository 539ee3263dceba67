"""The recipes of examples/, used by many at once while nodes of the cluster are killed.

    NODE=… python3 -m unittest check_recipes
"""

import os
import sys
import tempfile
import threading
import time
import unittest
from pathlib import Path

from nodes import API, GUARD_S, Cluster

sys.path.insert(0, str(Path(__file__).parents[3] / "examples"))
import recipes
from client import Cache

USERS = 6
# What the recipes hold is held for so long: nobody loses it because the machine is busy.
TERM_S = 30


class Guarded:
    """What a lock protects: refuses everyone who comes with a smaller token than it has seen."""

    def __init__(self):
        self.lock, self.token, self.value, self.writes = threading.Lock(), 0, 0, 0

    def read(self, token):
        with self.lock:
            self.token = max(self.token, token)
            return self.value

    def write(self, token, value):
        with self.lock:
            if token >= self.token:
                self.token, self.value, self.writes = token, value, self.writes + 1


class RecipesTest(unittest.TestCase):
    def use(self, work, is_enough):
        """Has users do `work(cache, number)` over and over until each node was killed once and
        they have done enough."""
        settings = {"HYPERCACHE_PEER_TIMEOUT": "1s", "HYPERCACHE_HEARTBEAT": "200ms"}
        with (
            tempfile.TemporaryDirectory() as directory,
            Cluster(os.environ["NODE"], directory, [1, 1, 1], **settings) as cluster,
        ):
            nodes = [f"http://{cluster.address(node, API)}" for node in (1, 2, 3)]
            ends, failures = threading.Event(), []

            def user(number):
                cache = Cache(nodes[number % 3:] + nodes[:number % 3])
                try:
                    while not ends.is_set():
                        work(cache, number)
                except Exception as error:
                    failures.append(error)
                finally:
                    for connection in cache.connections:
                        connection.close()

            users = [threading.Thread(target=user, args=(number,)) for number in range(USERS)]
            for thread in users:
                thread.start()
            for node in (1, 2, 3):
                cluster.kill(node)
                cluster.start(node)
                cluster.await_ready(node)
            deadline = time.monotonic() + GUARD_S
            while not is_enough() and not failures and time.monotonic() < deadline:
                time.sleep(0.01)
            enough = is_enough()
            ends.set()
            for thread in users:
                thread.join(GUARD_S)
                self.assertFalse(thread.is_alive())
            if failures:
                raise failures[0]
            self.assertTrue(enough)

    def test_a_lock_has_one_holder_and_growing_tokens(self):
        account, tokens = Guarded(), []

        def work(cache, number):
            holder = f"user {number} {time.monotonic_ns()}"
            if token := recipes.claim(cache, "account", holder, TERM_S):
                tokens.append(token)
                account.write(token, account.read(token) + 1)
                recipes.release(cache, "account", holder, token)

        self.use(work, lambda: len(tokens) > 100)
        self.assertEqual(tokens, sorted(set(tokens)))
        self.assertEqual(account.value, account.writes)
        self.assertEqual(account.value, len(tokens))

    def test_there_is_one_leader_at_a_time(self):
        log, leaders = Guarded(), set()

        def work(cache, number):
            acts = 0

            def act(token):
                nonlocal acts
                log.write(token, log.read(token) + 1)
                leaders.add(number)
                acts += 1
                if acts == 100:
                    recipes.release(cache, "leader", f"user {number}", token)
                    raise StopIteration

            try:
                recipes.lead(cache, "leader", f"user {number}", TERM_S, act)
            except StopIteration:
                pass

        self.use(work, lambda: len(leaders) > 1)
        self.assertEqual(log.value, log.writes)

    def test_a_limit_is_never_exceeded(self):
        allowed, limit = [], 200

        def work(cache, number):
            if recipes.allow(cache, "ada", limit, window_s=86_400 * 365):
                allowed.append(number)

        self.use(work, lambda: len(allowed) > limit // 2)
        self.assertLessEqual(len(allowed), limit)

    def test_a_value_that_all_want_is_computed_by_few(self):
        computed, counts = [], [0] * USERS

        def work(cache, number):
            page = counts[number]

            def render():
                computed.append(page)
                time.sleep(0.01)
                return f"page {page}".encode()

            self.assertEqual(recipes.compute(cache, f"page-{page}", render, ttl_s=3600), f"page {page}".encode())
            counts[number] += 1

        self.use(work, lambda: min(counts) > 100)
        # While an owner fails and comes back, each of the three may have one more compute what is being computed then.
        self.assertLess(len(computed) - len(set(computed)), 3 * 3 * USERS)

    def test_work_is_done_once_and_all_get_its_result(self):
        done, results, counts = [], {}, [0] * USERS

        def work(cache, number):
            request = counts[number]

            def charge():
                done.append(request)
                return f"receipt {len(done)}"

            if result := recipes.once(cache, f"order-{request}", charge, TERM_S):
                results.setdefault(request, set()).add(result)
                counts[number] += 1

        self.use(work, lambda: len(done) > 20)
        self.assertEqual(len(done), len(set(done)))
        self.assertTrue(all(len(given) == 1 for given in results.values()), results)
