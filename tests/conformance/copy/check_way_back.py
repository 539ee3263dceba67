"""Copies from nodes to real Redis or Valkey servers."""

import json
import os
import re
import subprocess
from pathlib import Path

from common import path, url
from nodes import MEMCACHED, REDIS, until
from pages import ROOT
from protocols import ask_memcached
from servers import PORT, TLS_PORT, Redis, WithRedis, begin_migration, slot_of

RIGHTS = re.search(r"Give the user `(\+set .*?)`", (ROOT / "docs/reference/command-line.md").read_text())[1].split()
MANY = [f"member {number}" for number in range(3000)]
WRITES = [
    ("SET", b"\xff\x00/", b"\r\n\x00"),
    ("SET", "empty", ""),
    ("SET", "large", os.urandom(1 << 20)),
    ("HSET", "hash", "a", 1, b"\xff", b"\0" * 20_000, "", ""),
    ("HSET", "dotnet", "absexp", -1, "sldexp", 12, "data", "a\nb"),
    ("RPUSH", "list", "b", "a", "b", "007", *MANY),
    ("SADD", "set", *MANY),
    ("SADD", "numbers", 3, 1, 2),
    ("ZADD", "zset", "-inf", "least", "0.1", "b", "0.1", "a", "1e300", "much", "inf", "most"),
    ("PFADD", "visitors", *MANY),
    ("SETBIT", "bits", 1000, 1),
]


def contents(server, key):
    kind = server("TYPE", key)
    match kind:
        case b"hash":
            fields = server("HGETALL", key)
            return kind, dict(zip(fields[::2], fields[1::2], strict=True))
        case b"list":
            return kind, server("LRANGE", key, 0, -1)
        case b"set":
            return kind, set(server("SMEMBERS", key))
        case b"zset":
            members = server("ZRANGE", key, 0, -1, "WITHSCORES")
            return kind, members[::2], [*map(float, members[1::2])]
    return kind, server("GET", key)


class ToRedis(WithRedis):
    def setUp(self):
        super().setUp()
        self.node = self.enterContext(Redis(*self.nodes.address(1, REDIS).split(":")))
        self.there = self.source

    def back(self, *options, to=None, exits=0):
        return self.copy(url(self.nodes), to or self.there, *options, exits=exits)

    def test_all_types_arrive_with_their_ttls_in_their_databases(self):
        redis, keys = self.server(), [key for _, key, *_ in WRITES]
        for database, ttls in (0, []), (15, [("EXPIRE", key, 3600) for key in keys]):
            self.node.pipeline([("SELECT", database), *WRITES, *ttls])
        summary = self.back()
        self.assertEqual((summary["copied"], summary["skipped"], summary["dropped"]), (2 * len(keys), {}, {}))
        for database, ttls in (0, [-1]), (15, range(3400, 3601)):
            redis("SELECT", database)
            for key in keys:
                self.assertEqual(contents(redis, key), contents(self.node, key), key)
                self.assertIn(int(redis("TTL", key)), ttls, key)
        self.assertEqual(redis("PFCOUNT", "visitors"), self.node("PFCOUNT", "visitors"))

    def test_a_key_is_replaced_whole_and_only_on_request(self):
        redis = self.server()
        self.node.pipeline([("SET", "string", "new"), ("HSET", "hash", "new", 1)])
        redis.pipeline([("RPUSH", "string", "old"), ("HSET", "hash", "old", 1), ("EXPIRE", "hash", 3600)])
        self.assertEqual(self.back()["skipped"], {"exists": 2})
        self.assertEqual((redis("LLEN", "string"), redis("HKEYS", "hash")), (b"1", [b"old"]))
        self.assertEqual(self.back("--overwrite")["copied"], 2)
        self.assertEqual((redis("GET", "string"), redis("HKEYS", "hash"), redis("TTL", "hash")), (b"new", [b"new"], b"-1"))

    def test_what_redis_cannot_store_is_named_and_counted(self):
        redis = self.server("--databases", "2")
        self.ours.ask("PUT", path(b"page"), b"<p>", {"Content-Type": "text/html", "X-Cache-Tags": "news"})
        ask_memcached(self.nodes.address(1, MEMCACHED), "set pickled 1 0 1\r\nv")
        for namespace in "shop", "7":
            self.ours.ask("PUT", path(namespace.encode(), namespace), b"v")
        report = Path(self.work) / "report"
        summary = self.back("--report", report, exits=1)
        self.assertEqual((summary["copied"], summary["skipped"]), (2, {"refused": 2}))
        self.assertEqual(summary["dropped"], {"content-type": 1, "flags": 1, "tags": 1})
        reasons = {line["key"]: line["reason"] for line in map(json.loads, report.read_text().splitlines())}
        self.assertEqual(reasons, {"page": "dropped", "pickled": "dropped", "shop": "refused", "7": "refused"})
        self.assertEqual(redis("MGET", "page", "pickled", "shop", "7"), [b"<p>", b"v", None, None])
        text = self.hypercache("copy", url(self.nodes), self.there, "--overwrite", "-n", "0", exits=1)
        self.assertIn('Dropped the attribute "flags" of 1 key, such as pickled', text)
        self.assertEqual(self.back(to=f"{self.there}/1", exits=1)["skipped"], {"refused": 4})

    def test_a_single_namespace_goes_to_the_database_of_the_url(self):
        redis = self.server()
        for namespace in "0", "shop":
            self.ours.ask("PUT", path(b"k", namespace), namespace.encode())
        self.back("-n", "0", to=f"{self.there}/3")
        self.back("-n", "shop", "--destination-namespace", "4")
        self.assertEqual(redis.pipeline([("DBSIZE",), ("SELECT", 3), ("GET", "k"), ("SELECT", 4), ("GET", "k")])[::2], [b"0", b"0", b"shop"])
        self.assertIn("differs", self.back("-n", "0", "--destination-namespace", "4", to=f"{self.there}/3", exits=2)["error"])

    def test_tags_cannot_move_to_another_namespace(self):
        self.ours.ask("PUT", path(b"plain"), b"v")
        self.ours.ask("PUT", path(b"page"), b"v", {"X-Cache-Tags": "news"})
        summary = self.back("-n", "0", "--destination-namespace", "shop", to=url(self.nodes), exits=1)
        self.assertEqual((summary["skipped"], self.ours.get(b"plain", "shop"), self.ours.get(b"page", "shop")), ({"refused": 1}, b"v", None))

    def test_only_a_keep_that_a_client_has_asked_for_is_a_loss(self):
        self.server()
        script = "redis.call('GET', KEYS[1]) redis.call('SET', KEYS[1], 'v', 'EX', 600)"
        self.node.pipeline([("SET", "lock", "v", "NX", "EX", 600), ("SETNX", "once", "v"), ("SET", "lock", "w", "XX", "EX", 600)])
        self.node("EVAL", script, 1, "scripted")
        self.node.pipeline([("MULTI",), ("INCR", "count"), ("EXPIRE", "count", 600), ("HSET", "hash", "a", 1), ("EXPIRE", "hash", 600), ("EXEC",)])
        summary = self.back()
        self.assertEqual((summary["copied"], summary["dropped"]), (5, {}))
        self.ours.ask("PUT", path(b"settings") + "?keep=true", b"v")
        self.assertEqual(self.back(exits=1)["dropped"], {"keep": 1})

    def test_a_value_does_not_outlive_its_freshness(self):
        redis = self.server()
        self.ours.ask("PUT", path(b"fresh") + "?ttl=10m&stale=1h", b"v")
        ask_memcached(self.nodes.address(1, MEMCACHED), "ms stale 1\r\nv\r\nmd stale I")
        self.assertEqual(self.back()["skipped"], {"expired": 1})
        self.assertIn(int(redis("TTL", "fresh")), range(400, 601))

    def test_a_value_that_is_too_large_is_named_and_the_rest_arrives(self):
        redis = self.server()
        self.fill(self.node, 300)
        self.node.pipeline([("SET", "fits", "v" * 1_010_000), ("SET", "large", "v" * 3_000_000), ("RPUSH", "long", *["v" * 100_000] * 20)])
        for limit in "proto-max-bulk-len", "client-query-buffer-limit":
            redis.pipeline([("FLUSHALL",), ("CONFIG", "SET", limit, "1mb")])
            summary = self.back(exits=1)
            self.assertEqual((summary["copied"], redis("DBSIZE")), (301, b"301"))
            self.assertEqual({it["key"] for it in summary["examples"] if limit in it["detail"]}, {"large", "long"})
            redis("CONFIG", "SET", limit, "512mb")

    def test_a_full_destination_fails_the_copy_whether_or_not_it_evicts(self):
        redis = self.server("--maxmemory", "4mb")
        self.node.pipeline([("SET", number, "v" * 10_000) for number in range(1000)])
        summary = self.back(exits=3)
        self.assertIn("is full; raise its maxmemory", summary["error"])
        self.assertEqual(summary["copied"], int(redis("DBSIZE")))
        redis("CONFIG", "SET", "maxmemory-policy", "allkeys-random")
        self.assertIn("already gone from the destination", self.back(exits=1)["warnings"][0])

    def test_an_unfit_destination_says_why(self):
        self.assertIn("cannot reach Redis at", self.back(exits=3)["error"])
        self.assertIn("malformed", self.back(to="redis://", exits=2)["error"])
        self.assertIn("http://", self.back(to=f"redis://{self.nodes.address(1, REDIS)}", exits=2)["error"])
        self.server("--replicaof", f"{self.network}.2", str(PORT))
        self.assertIn("is a replica", self.back(exits=3)["error"])
        self.server("--cluster-enabled", "yes", number=3)
        self.assertIn("no primary serves", self.back(to=f"redis://{self.network}.3:{PORT}", exits=3)["error"])

    def test_a_login_over_tls_takes_its_own_password(self):
        work, host = Path(self.work), f"{self.network}.1"
        request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -keyout key -out cert -subj /CN=test -addext"
        subprocess.run([*request.split(), f"subjectAltName=IP:{host}"], cwd=work, check=True, capture_output=True)
        tls = ["--tls-port", str(TLS_PORT), "--tls-cert-file", work / "cert", "--tls-key-file", work / "key", "--tls-auth-clients", "no"]
        self.server("--requirepass", "sesame", *tls)
        self.node("SET", "k", "v")
        (work / "password").write_text("sesame\n")
        trust, there = ["--cacert", work / "cert"], f"rediss://{host}:{TLS_PORT}"
        self.assertEqual(self.back(*trust, "--destination-token-file", work / "password", to=there)["copied"], 1)
        self.assertIn("--destination-token", self.back(*trust, "--token", "sesame", to=there, exits=4)["error"])

    def test_a_user_without_restore_gets_only_strings(self):
        redis = self.server()
        self.node.pipeline([("SET", "string", "v"), ("SADD", "set", "v")])
        summary = self.back(to=self.user([redis], "+@all", "-@dangerous"), exits=1)
        self.assertEqual((summary["copied"], summary["skipped"]), (1, {"refused": 1}))
        self.assertIn("RESTORE", summary["examples"][0]["detail"])
        self.back(to=self.user([redis], "+@read"), exits=4)
        summary = self.back("--overwrite", to=self.user([redis], *RIGHTS))
        self.assertEqual((summary["copied"], summary["warnings"]), (2, []))

    def test_a_cluster_gets_each_key_where_its_slot_is_even_in_a_migration(self):
        servers = self.members(2)
        moving = [f"{{f}}{number}" for number in range(3)]
        self.assertLess(slot_of(servers[0], "f"), 8192)
        servers[0]("MSET", moving[0], "moved", moving[1], "not yet")
        begin_migration(*servers, moving[:1])
        self.fill(self.node, 300)
        self.node.pipeline([("HSET", key, "field", 1) for key in moving] + [("EXPIRE", moving[2], 3600), ("SELECT", 1), ("SET", "k", "v")])
        summary = self.back(to=self.user(servers, *RIGHTS).replace(servers[0].host, servers[1].host), exits=1)
        self.assertEqual((summary["copied"], summary["skipped"]), (301, {"exists": 2, "refused": 1}))
        for number in range(300):
            self.assertEqual(servers[slot_of(servers[0], f"key:{number}") // 8192]("GET", f"key:{number}"), b"%d" % number)
        self.assertIn(int(servers[1].pipeline([("ASKING",), ("TTL", moving[2])])[1]), range(3400, 3601))

    def test_a_copy_follows_a_slot_that_moves_meanwhile(self):
        servers = self.members(2)
        slot = slot_of(servers[0], "f")
        self.node("MSET", *(word for number in range(300) for word in (f"{{f}}{number}", number)))
        with self.paused_copy(url(self.nodes), servers[0], to=self.there, begins_with=b"cmdstat_set:") as summary:
            begin_migration(*servers, ["{f}none"])
            while keys := servers[0]("CLUSTER", "GETKEYSINSLOT", slot, 1000):
                servers[0]("MIGRATE", servers[1].host, PORT, "", 0, 60_000, "KEYS", *keys)
            for server in reversed(servers):
                server("CLUSTER", "SETSLOT", slot, "NODE", servers[1]("CLUSTER", "MYID"))
            until("the first has no key", lambda: servers[0]("DBSIZE") == b"0")
        self.assertEqual((summary["copied"], servers[1]("DBSIZE")), (300, b"300"))
