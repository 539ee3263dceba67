"""Clients of memcached, and the cache of a framework, on a cluster that they take for one server, or for several.

    NODE=… python3 -m unittest check_memcached
"""

import os
import subprocess
import sys
import tempfile
import threading
import unittest
from contextlib import closing
from pathlib import Path

import django.conf
import pymemcache.test
from pymemcache import Client, HashClient, MemcacheServerError, serde

from nodes import MEMCACHED, until_known
from service import PROXY, behind_proxy

NODES = 3

# Of pymemcache's own integration tests, those that concern no cache.
LEFT_OUT = {
    "test_misc": "it sets how much memory memcached takes, and dumps its slabs",
    "test_tls": "pymemcache itself skips it",
}


def setUpModule():
    global cluster
    work = unittest.enterModuleContext(tempfile.TemporaryDirectory())
    cluster = unittest.enterModuleContext(behind_proxy(os.environ["NODE"], work, NODES))
    backend = "django.core.cache.backends.memcached.PyMemcacheCache"
    locations = [cluster.address(node, MEMCACHED) for node in range(1, NODES + 1)]
    django.conf.settings.configure(
        CACHES={
            "default": {"BACKEND": backend, "LOCATION": cluster.address(PROXY, MEMCACHED)},
            "spread": {"BACKEND": backend, "LOCATION": locations, "KEY_PREFIX": "spread"},
        }
    )
    django.setup()


class Pymemcache(unittest.TestCase):
    def setUp(self):
        self.nodes = [self.client(node) for node in range(1, NODES + 1)]

    def client(self, node):
        client = Client(cluster.address(node, MEMCACHED), serde=serde.pickle_serde, default_noreply=False)
        self.addCleanup(client.close)
        return client

    def test_its_own_tests_pass(self):
        tests = Path(pymemcache.test.__file__).with_name("test_integration.py")
        host, port = cluster.address(PROXY, MEMCACHED).split(":")
        left_out = " and ".join(f"not {test}" for test in LEFT_OUT)
        command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "-W", "ignore"]
        options = ["-k", left_out, f"--server={host}", f"--port={port}", str(tests)]
        ran = subprocess.run(command + options, capture_output=True, text=True, timeout=300)
        self.assertEqual(ran.returncode, 0, ran.stdout[-8000:] + ran.stderr)
        self.assertRegex(ran.stdout, r"\d\d passed")

    def test_every_node_reads_what_one_has_written(self):
        value = {"text": "olé", "bytes": os.urandom(1 << 20)}
        self.assertTrue(self.nodes[0].set("shared", value, expire=100))
        for node in self.nodes:
            self.assertEqual(node.get("shared"), value)
        self.assertTrue(self.nodes[1].delete("shared"))
        self.assertIsNone(self.nodes[2].get("shared"))

    def test_many_keys_at_once(self):
        values = {f"many:{number}": number for number in range(2000)}
        self.assertEqual(self.nodes[0].set_many(values), [])
        self.assertEqual(self.nodes[1].get_many(values), values)
        self.assertTrue(self.nodes[2].delete_many(values))
        self.assertEqual(self.nodes[1].get_many(values), {})

    def test_a_client_that_spreads_its_keys_meets_those_that_do_not(self):
        servers = [cluster.address(node, MEMCACHED) for node in range(1, NODES + 1)]
        spread = HashClient(servers, serde=serde.pickle_serde)
        self.addCleanup(spread.close)
        values = {f"spread:{number}": [number] for number in range(100)}
        spread.set_many(values, noreply=False)
        self.assertEqual(self.nodes[0].get_many(values), values)

    def test_no_change_is_lost_whichever_nodes_make_it(self):
        self.nodes[0].set("sum", "0")
        self.nodes[0].set("list", [])
        failed = []

        def work(node):
            try:
                for turn in range(20):
                    node.incr("sum", 2)
                    while True:
                        found, cas = node.gets("list")
                        if node.cas("list", [*found, turn], cas):
                            break
            except Exception as error:
                failed.append(error)

        workers = [threading.Thread(target=work, args=[node]) for node in self.nodes]
        for worker in workers:
            worker.start()
        for worker in workers:
            worker.join()
        self.assertEqual(failed, [])
        self.assertEqual(self.nodes[1].get("sum"), "120")
        self.assertEqual(sorted(self.nodes[2].get("list")), sorted(3 * list(range(20))))


class Django(unittest.TestCase):
    def test_its_cache(self):
        from django.core.cache import caches

        for name in ("default", "spread"):
            with self.subTest(name):
                cache = caches[name]
                cache.clear()
                self.assertTrue(cache.add("a", {"x": [1]}, 50))
                self.assertFalse(cache.add("a", 2))
                self.assertEqual(cache.get("a"), {"x": [1]})
                self.assertEqual(cache.get_or_set("b", lambda: 5, 100), 5)
                self.assertEqual(cache.get_many(["a", "b", "none"]), {"a": {"x": [1]}, "b": 5})
                self.assertTrue(cache.touch("a", 10))
                self.assertFalse(cache.touch("none", 10))
                self.assertEqual(cache.set_many({"n": 1, "o": "text"}, None), [])
                self.assertEqual(cache.incr("n", 4), 5)
                self.assertEqual(cache.decr("n"), 4)
                with self.assertRaises(ValueError):
                    cache.incr("none")
                self.assertTrue(cache.delete("n"))
                self.assertFalse(cache.delete("n"))
                cache.set("a", 1, -1)
                self.assertIsNone(cache.get("a"))
                cache.clear()
                self.assertIsNone(cache.get("o"))


class Faults(unittest.TestCase):
    def test_a_value_survives_the_loss_of_a_node(self):
        keys = [f"kept:{number}" for number in range(100)]
        with closing(Client(cluster.address(1, MEMCACHED), default_noreply=False)) as client:
            for key in keys:
                self.assertTrue(client.set(key, key))
            self.addCleanup(cluster.await_ready, NODES)
            self.addCleanup(cluster.start, NODES)
            cluster.kill(NODES)
            for key in keys:
                self.assertEqual(until_known(lambda: client.get(key), MemcacheServerError), key.encode())
