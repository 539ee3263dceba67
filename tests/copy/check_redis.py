"""Imports from real Redis or Valkey servers."""

import json
import os
import socket
import subprocess
import tempfile
from pathlib import Path

from common import NODE, Check, until, url
from nodes import GUARD_S, REDIS, claim_network, dies_with_us

PORT, TLS_PORT = 16379, 16380


class Redis:
    """Just enough of a client."""

    def __init__(self, host, port=PORT):
        self.host = host
        with socket.create_connection((host, port), GUARD_S) as connection:
            self.stream = connection.makefile("rwb")

    def __call__(self, *words):
        words = [word if isinstance(word, bytes) else str(word).encode() for word in words]
        self.stream.write(b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in words))
        self.stream.flush()
        return self.reply()

    def reply(self):
        line = self.stream.readline()
        kind, rest = line[:1], line[1:-2]
        if kind == b"-":
            raise RuntimeError(rest.decode())
        if kind == b"*":
            return [self.reply() for _ in range(int(rest))]
        if kind == b"$":
            return self.stream.read(int(rest) + 2)[:-2] if rest != b"-1" else None
        return rest


def listens(host):
    with socket.socket() as probe:
        return probe.connect_ex((host, PORT)) == 0


class FromRedis(Check):
    def setUp(self):
        super().setUp()
        self.network, claim = claim_network()
        self.addCleanup(claim.close)
        self.nodes = self.cluster(3)
        self.ours = self.client(self.nodes)
        self.source = f"redis://{self.network}.1:{PORT}"

    def server(self, *options, number=1):
        host = f"{self.network}.{number}"
        process = subprocess.Popen(
            [os.environ["SERVER"], "--bind", host, "--port", str(PORT), "--save", "", "--protected-mode", "no", *options],
            cwd=tempfile.mkdtemp(dir=self.work),
            stdout=subprocess.DEVNULL,
            preexec_fn=dies_with_us,
        )
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        until("the server listens", lambda: listens(host))
        redis = Redis(host)
        self.addCleanup(redis.stream.close)
        return redis

    def test_strings_arrive_with_their_ttls_in_the_namespaces_of_their_databases(self):
        redis = self.server("--databases", "100")
        values = {b"\xff\x00/": b"\r\n\x00", b"empty": b"", b"large": os.urandom(4 << 20)}
        values |= {b"key:%d" % number: b"%d" % number for number in range(1500)}
        for key, value in values.items():
            redis("SET", key, value)
        redis("SELECT", 42)
        redis("SET", "session", "s", "EX", 3600)
        summary = self.copy(self.source, url(self.nodes))
        self.assertEqual(summary["copied"], len(values) + 1)
        self.assertEqual([key for key, value in values.items() if self.ours.get(key) != value], [])
        self.assertIsNone(self.ours.ttl_ms(b"empty"))
        self.assertTrue(3_400_000 < self.ours.ttl_ms(b"session", "42") <= 3_601_000)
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

    def test_what_a_node_cannot_store_is_reported_key_by_key(self):
        redis = self.server()
        redis("RPUSH", "huge list", *[b"v" * (1 << 20)] * 5)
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

        ours = Redis(f"{self.nodes.network}.1", REDIS)
        self.addCleanup(ours.stream.close)
        self.assertEqual(contents(ours), contents(redis))

    def test_an_entry_of_dotnets_cache_is_still_a_hash(self):
        redis = self.server()
        redis("HSET", "entry", "absexp", -1, "sldexp", 600, "data", b"\x00\n")
        redis("EXPIRE", "entry", 3600)
        self.copy(self.source, url(self.nodes))
        self.assertGreater(self.ours.ttl_ms(b"entry"), 0)
        ours = Redis(f"{self.nodes.network}.1", REDIS)
        self.addCleanup(ours.stream.close)
        self.assertEqual(ours("HMGET", "entry", "absexp", "sldexp", "data"), [b"-1", b"600", b"\x00\n"])

    def test_the_redis_port_of_a_node_is_read_with_a_warning(self):
        self.ours.ask("PUT", "/v1/cache/k", b"v", {"X-Cache-Consistency": "ALL"})
        summary = self.copy(f"redis://{self.nodes.address(1, REDIS)}", "/dev/null")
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
        self.assertIn("only database 0", summary["warnings"][0])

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

    def redis_cluster(self):
        """Three primaries with 1,200 keys, and a replica."""
        servers = [
            self.server("--cluster-enabled", "yes", "--cluster-announce-ip", f"{self.network}.{number}", number=number)
            for number in range(1, 5)
        ]
        for number, server in enumerate(servers[:3]):
            server("CLUSTER", "ADDSLOTS", *range(number * 16384 // 3, (number + 1) * 16384 // 3))
            server("CLUSTER", "MEET", servers[3].host, PORT)
        for server in servers:
            until("the cluster has formed", lambda server=server: b"cluster_state:ok" in server("CLUSTER", "INFO"))
        servers[3]("CLUSTER", "REPLICATE", servers[0]("CLUSTER", "MYID"))
        for number in range(1200):
            slot = int(servers[0]("CLUSTER", "KEYSLOT", f"key:{number}"))
            servers[(3 * slot + 2) // 16384]("SET", f"key:{number}", number, "EX", 3600)
        return servers

    def test_a_cluster_is_read_whole_through_any_member(self):
        replica = self.redis_cluster()[3]
        summary = self.copy(f"redis://{replica.host}:{PORT}", url(self.nodes))
        self.assertEqual((summary["copied"], summary["skipped"]), (1200, {}))
        for number in range(1200):
            self.assertEqual(self.ours.get(b"key:%d" % number), b"%d" % number)

    def test_slots_that_move_during_the_copy_make_it_incomplete(self):
        servers = self.redis_cluster()
        arguments = [NODE, "copy", "--json", "--rate", "200", self.source, url(self.nodes)]
        with subprocess.Popen(arguments, env={}, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as copy:
            until("the copy has begun", lambda: json.loads(self.ours.ask("GET", "/v1/cache/keys").body)["keys"])
            slot = next(slot for slot in range(100) if servers[0]("CLUSTER", "COUNTKEYSINSLOT", slot) == b"0")
            for server in servers[1], servers[0]:
                server("CLUSTER", "SETSLOT", slot, "NODE", servers[1]("CLUSTER", "MYID"))
            summary = json.load(copy.stdout)
        self.assertEqual(copy.returncode, 1)
        self.assertIn("slots moved", summary["warnings"][0])
