"""Imports from real Redis or Valkey servers."""

import json
import os
import subprocess
from pathlib import Path

from common import url
from nodes import REDIS
from servers import TLS_PORT, Redis, WithRedis


class FromRedis(WithRedis):
    NODES = 3

    def test_strings_arrive_with_their_ttls_in_the_namespaces_of_their_databases(self):
        redis = self.server()
        values = {b"\xff\x00/": b"\r\n\x00", b"empty": b"", b"large": os.urandom(4 << 20)}
        values |= {b"key:%d" % number: b"%d" % number for number in range(1500)}
        for key, value in values.items():
            redis("SET", key, value)
        redis("SELECT", 15)
        redis("SET", "session", "s", "EX", 3600)
        summary = self.copy(self.source, url(self.nodes))
        self.assertEqual(summary["copied"], len(values) + 1)
        self.assertEqual([key for key, value in values.items() if self.ours.get(key) != value], [])
        self.assertIsNone(self.ours.ttl_ms(b"empty"))
        self.assertTrue(3_400_000 < self.ours.ttl_ms(b"session", "15") <= 3_601_000)
        self.assertEqual(self.copy(self.source, url(self.nodes))["skipped"], {"exists": len(values) + 1})

    def test_a_database_in_the_url_a_namespace_and_a_pattern_select_keys(self):
        redis = self.server()
        for database in range(3):
            redis("SELECT", database)
            redis("MSET", "user:1", "v", "page:1", "v")
        for source, options, copied in [
            (f"{self.source}/0", [], 2),
            (f"{self.source}/2", ["--match", "user:*"], 1),
            (self.source, ["-n", "1", "-n", "2"], 4),
            (f"{self.source}/", ["--match", "user:*"], 3),
        ]:
            self.assertEqual(self.copy(source, "/dev/null", *options)["copied"], copied)

    def test_one_database_is_copied_to_another_number(self):
        redis = self.server("--databases", "32")
        redis.pipeline([("SET", "key:0", "other"), ("SELECT", 20)])
        self.fill(redis, 3)
        summary = self.copy(f"{self.source}/20", url(self.nodes), "--destination-namespace", "2")
        self.assertEqual((summary["copied"], summary["warnings"], self.ours.get(b"key:0", "20")), (3, [], None))
        self.assert_arrived(3, namespace="2")
        self.assertIn("a single source", self.copy(self.source, url(self.nodes), "--destination-namespace", "2", exits=2)["error"])

    def test_a_password_that_would_end_the_host_is_refused_with_its_encoding(self):
        self.server("--requirepass", "12/#?sesame")
        self.copy(self.source.replace("//", "//:12%2F%23%3Fsesame@"), "/dev/null")
        for scheme in "redis", "memcached":
            for sign in "/#?":
                place = f"{scheme}://{self.network}.1:12{sign}sesame@{self.network}.1"
                for ends in (place, "/dev/null"), (url(self.nodes), place):
                    error = self.copy(*ends, exits=2)["error"]
                    self.assertIn("%2F, %23 and %3F", error)
                    self.assertNotIn("sesame", error)

    def test_what_a_node_cannot_store_is_reported_key_by_key(self):
        redis = self.server()
        redis("RPUSH", "huge list", *[b"v" * (1 << 20)] * 17)
        redis("XADD", "stream", "*", "a", 1)
        redis("MSET", "string", "v", "", "v", "k" * 1025, "v", "huge", b"v" * (5 << 20))
        report = Path(self.work) / "report"
        summary = self.copy(self.source, url(self.nodes), "--report", report, exits=1)
        reasons = {line["key"]: line["reason"] for line in map(json.loads, report.read_text().splitlines())}
        self.assertEqual(reasons, {"stream": "type:stream"} | dict.fromkeys(("", "k" * 1025, "huge", "huge list"), "refused"))
        self.assertEqual((summary["copied"], summary["complete"]), (1, False))

    def test_collections_keep_their_types_and_ttls_also_through_a_file(self):
        redis = self.server()
        many = [f"member {number}" for number in range(3000)]
        redis("HSET", "hash", "a", 1, b"\xff", b"\0" * 300, "", "")
        redis("RPUSH", "list", "b", "a", "b", *many)
        redis("SADD", "set", *many)
        redis("ZADD", "zset", "-inf", "low", 0.1, "b", 0.1, "a", 1700000000000, "now", 1e300, "high")
        redis("EXPIRE", "zset", 3600)
        backup = Path(self.work) / "backup"
        self.assertEqual(self.copy(self.source, backup)["copied"], 4)
        self.assertEqual(self.copy(backup, url(self.nodes))["copied"], 4)

        def contents(server):
            scored = server("ZRANGE", "zset", 0, -1, "WITHSCORES")
            fields = server("HGETALL", "hash")
            return (
                dict(zip(fields[::2], fields[1::2], strict=True)),
                server("LRANGE", "list", 0, -1),
                sorted(server("SMEMBERS", "set")),
                (scored[::2], list(map(float, scored[1::2]))),
                [int(server("TTL", key)) > 0 for key in ("set", "zset")],
            )

        ours = self.enterContext(Redis(f"{self.nodes.network}.1", REDIS))
        self.assertEqual(contents(ours), contents(redis))

    def test_an_entry_of_dotnets_cache_is_still_a_hash(self):
        redis = self.server()
        redis("HSET", "entry", "absexp", -1, "sldexp", 600, "data", b"\x00\n")
        redis("EXPIRE", "entry", 3600)
        self.copy(self.source, url(self.nodes))
        self.assertGreater(self.ours.ttl_ms(b"entry"), 0)
        ours = self.enterContext(Redis(f"{self.nodes.network}.1", REDIS))
        self.assertEqual(ours("HMGET", "entry", "absexp", "sldexp", "data"), [b"-1", b"600", b"\x00\n"])

    def test_the_redis_port_of_a_node_is_not_a_whole_source(self):
        self.ours.ask("PUT", "/v1/cache/k", b"v", {"X-Cache-Consistency": "ALL"})
        summary = self.copy(f"redis://{self.nodes.address(1, REDIS)}", "/dev/null", exits=1)
        self.assertEqual(summary["copied"], 1)
        self.assertIn("http://", summary["warnings"][0])

    def test_passwords_and_users_with_few_rights(self):
        redis = self.server("--requirepass", "sesame")
        redis("AUTH", "sesame")
        redis("MSET", "public", "v", "private", "v")
        redis("ACL", "SETUSER", "reader", "on", ">p@ss", "~public", "+@read", "+@connection")
        self.copy(self.source, "/dev/null", exits=4)
        self.copy(self.source, "/dev/null", "--token", "sesame", exits=4)
        self.assertNotIn("wrong-one", self.copy(self.source, "/dev/null", "--source-token", "wrong-one", exits=4)["error"])
        self.assertEqual(self.copy(self.source, "/dev/null", "--source-token", "sesame")["copied"], 2)
        summary = self.copy(self.source.replace("//", "//reader:p%40ss@"), "/dev/null", exits=1)
        self.assertEqual((summary["copied"], summary["skipped"]), (1, {"unreadable": 1}))

    def test_tls_with_a_client_certificate(self):
        cert, key = f"{self.work}/cert", f"{self.work}/key"
        subprocess.run(
            ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=redis", "-out", cert, "-keyout", key,
             "-addext", f"subjectAltName=IP:{self.network}.1", "-addext", "basicConstraints=CA:FALSE"],
            check=True, capture_output=True,
        )
        tls = ["--tls-port", str(TLS_PORT), "--tls-cert-file", cert, "--tls-key-file", key, "--tls-ca-cert-file", cert]
        self.server(*tls)("SET", "k", "v")
        source, identity = f"rediss://{self.network}.1:{TLS_PORT}", ["--source-cert", cert, "--source-key", key]
        self.assertEqual(self.copy(source, "/dev/null", "--source-cacert", cert, *identity)["copied"], 1)
        self.assertEqual(self.copy(source, "/dev/null", "--insecure", *identity)["copied"], 1)
        self.copy(source, "/dev/null", *identity, exits=3)
        self.copy(source, "/dev/null", "--source-cacert", cert, exits=3)

    def test_tls_with_a_self_signed_certificate(self):
        def certificate(name):
            """As `openssl req -x509` makes it by default: marked as a CA."""
            cert, key = f"{self.work}/{name}.crt", f"{self.work}/{name}.key"
            subprocess.run(
                ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=redis", "-out", cert, "-keyout", key,
                 "-addext", f"subjectAltName=IP:{self.network}.1"],
                check=True, capture_output=True,
            )
            return cert, key

        (cert, key), (other, _) = certificate("own"), certificate("other")
        tls = ["--tls-port", str(TLS_PORT), "--tls-cert-file", cert, "--tls-key-file", key, "--tls-auth-clients", "no"]
        self.server(*tls, "--bind", f"{self.network}.1", f"{self.network}.9")("SET", "k", "v")
        source = f"rediss://{self.network}.1:{TLS_PORT}"
        self.assertEqual(self.copy(source, "/dev/null", "--source-cacert", cert)["copied"], 1)
        self.assertIn("self-signed certificate with --source-cacert", self.copy(source, "/dev/null", exits=3)["error"])
        self.copy(source, "/dev/null", "--source-cacert", other, exits=3)
        misnamed = self.copy(f"rediss://{self.network}.9:{TLS_PORT}", "/dev/null", "--source-cacert", cert, exits=3)
        self.assertIn("not valid for name", misnamed["error"])
