"""Migrates from clusters of our earlier releases, as docs/administration.md says."""

import base64
import json
import os
from pathlib import Path

from common import Check, path, url
from nodes import MANAGEMENT, until

FIRST, SECOND = os.environ["FIRST_RELEASE"], os.environ["SECOND_RELEASE"]

# Keys that a listing, a glob, JSON or a URL could mangle.
ODD_KEYS = [
    *(b"keys", b".", b"..", b"a/b/c", b"a b+c%d", b"*", b"[x]/y", b"back\\slash?", b"\x00\n", b"k" * 1024),
    *("é".encode(), "\ufffd".encode(), b"\xff", b"\xfe", b"\x80\x01ak", b"\xff\x01ak", b"id:\xe2\x82/\x99*"),
    bytes.fromhex("9f86d081884c7d659a2feaa0c55ad015"),
]


class FromReleases(Check):
    def first_release(self):
        """That release refuses settings that it does not know."""
        wrapper = Path(self.work) / "first-release"
        wrapper.write_text(f'#!/bin/sh\nunset HYPERCACHE_REDIS_ADDR HYPERCACHE_MEMCACHED_ADDR\nexec "{FIRST}"\n')
        wrapper.chmod(0o755)
        return self.cluster(3, wrapper)

    def store(self, cluster, values, namespace="0"):
        client = self.client(cluster)
        for key, value in values.items():
            self.assertEqual(client.ask("PUT", path(key, namespace), value).status, 200, key)

    def store_many(self, cluster, keys):
        """Each key is its own value, and lives for an hour."""
        client = self.client(cluster)
        for start in range(0, len(keys), 1000):
            items = [{"key": key, "value": key, "ttl_ms": 3_600_000} for key in keys[start : start + 1000]]
            stored = json.loads(client.ask("POST", "/v1/cache/batch/put", json.dumps({"items": items})).body)
            self.assertTrue(all(result["stored"] for result in stored["results"]))

    def assert_has(self, cluster, values, namespace="0"):
        client = self.client(cluster)
        self.assertEqual([key for key, value in values.items() if client.get(key, namespace) != value], [])

    def assert_has_many(self, cluster, keys):
        client = self.client(cluster)
        for start in range(0, len(keys), 1000):
            asked = json.dumps({"keys": keys[start : start + 1000]})
            for result in json.loads(client.ask("POST", "/v1/cache/batch/get", asked).body)["results"]:
                self.assertEqual(base64.b64decode(result.get("value", "")).decode(), result["key"])
                self.assertTrue(1_000_000 < result["ttl_ms"] <= 3_610_000, result)

    def migrate(self, keys, listing):
        old, new = self.first_release(), self.cluster(3)
        odd = {key: key + b"\x00\xff" for key in [*ODD_KEYS, b"\xff" + b"k" * 1023]}
        odd |= {b"empty": b"", b"large": os.urandom(4 << 20), b"[": b"the prefix of many"}
        self.store(old, odd | {b"deleted": b"v"})
        self.client(old).ask("DELETE", path(b"deleted"))
        self.store_many(old, keys)
        summary = self.copy(url(old), url(new), *listing(old))
        self.assertEqual((summary["copied"], summary["skipped"]), (len(odd) + len(keys), {}))
        self.assert_has(new, odd | {b"deleted": None})
        self.assertIsNone(self.client(new).ttl_ms(b"empty"))
        self.assert_has_many(new, keys)

    def test_all_data_of_the_first_release_through_its_client_address(self):
        # More than one listing can return, behind a character that makes a query a glob.
        self.migrate([f"[{number:x}]" + "/x" * (number % 16 == 0) for number in range(56_000)], lambda _: [])

    def test_all_data_of_the_first_release_through_its_management_listeners(self):
        self.migrate([f"user:{number}" for number in range(56_000)], lambda old: ["--source-management", url(old, MANAGEMENT)])

    def test_a_dead_node_of_the_source_loses_nothing(self):
        old, keys = self.first_release(), [f"user:{number}" for number in range(3000)]
        self.store_many(old, keys)
        old.kill(3)
        client = self.client(old)
        until("the node is found dead", lambda: b'"dead"' in client.ask("GET", "/cluster/members").body)
        for options in [], ["--source-management", url(old, MANAGEMENT)]:
            self.assertEqual(self.copy(url(old), "/dev/null", *options)["copied"], len(keys))
            self.assertEqual(self.copy(url(old), "/dev/null", "--match", "user:1?", *options)["copied"], 10)

    def test_the_way_back_to_the_first_release_reports_what_it_cannot_store(self):
        old, new = self.first_release(), self.cluster(1)
        self.store(old, {b"kept": b"old"})
        self.store(new, {b"kept": b"new", b"\xff/": b"v"})
        self.store(new, {b"k": b"v"}, "shop")
        self.store_many(new, ["expiring"])
        self.assertEqual(self.copy(url(new), url(old), exits=1)["skipped"], {"exists": 1, "refused": 1})
        self.assert_has(old, {b"kept": b"old", b"\xff/": b"v"})
        self.assert_has_many(old, ["expiring"])

    def test_namespaces_and_content_types_of_the_second_release_there_and_back(self):
        old, new, odd = self.cluster(3, SECOND), self.cluster(1), {key: key for key in ODD_KEYS}
        named = {b"k": b"v", b"\x99": b"w"}
        self.store(old, odd)
        self.store(old, named, "shop")
        self.store(old, named, "7")
        described = {"Content-Type": "text/html", "Content-Encoding": "br"}
        self.client(old).ask("PUT", path(b"page") + "?ttl=1h", b"<p>", described)

        summary = self.copy(url(old), "/dev/null", exits=1)
        self.assertEqual(summary["copied"], len(odd) + 3)
        self.assertIn("only 0 to 15", " ".join(summary["warnings"]))
        summary = self.copy(url(old), url(new), "--source-management", url(old, MANAGEMENT), exits=1)
        self.assertIn("memcached flags", summary["warnings"][0])
        self.assertEqual(summary["copied"], len(odd) + 5)
        again = self.cluster(1, SECOND)
        self.copy(url(new), url(again))
        for cluster in new, again:
            self.assert_has(cluster, odd)
            self.assert_has(cluster, named, "shop")
            page = self.client(cluster).ask("HEAD", path(b"page"))
            self.assertEqual({name: page.getheader(name) for name in described}, described)
            self.assertGreater(int(page.getheader("X-Cache-Ttl-Ms")), 3_000_000)

    def test_the_other_commands_work_with_the_first_release(self):
        old = self.first_release()
        self.hypercache("set", "k", "v", "--url", url(old))
        self.assertEqual(self.hypercache("keys", "--url", url(old)), "k\n")
        self.hypercache("get", "missing", "--url", url(old), exits=1)
        self.hypercache("health", url(old, MANAGEMENT))
        self.assertIn("healthy: 3 nodes", self.hypercache("status", url(old, MANAGEMENT)))
