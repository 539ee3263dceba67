"""A Redis source that changes, fails or refuses commands is copied whole, or the copy says why not."""

import itertools
import socketserver
import threading
from pathlib import Path

from common import url
from nodes import REDIS, until
from protocols import Reply, connect, send
from servers import PORT, Redis, WithRedis


class Limits(WithRedis):
    def assert_warns(self, summary, text):
        self.assertIn(text, " ".join(summary["warnings"]))

    def test_databases_are_found_without_info(self):
        redis = self.server()
        for database in 0, 3, 15:
            redis("SELECT", database)
            self.fill(redis, 2)
        self.assertEqual(self.copy(self.user([redis], "+@read", "+select"), url(self.nodes))["copied"], 6)
        self.assert_arrived(2, namespace="15")

    def test_databases_that_cannot_be_searched_must_be_named(self):
        redis = self.server()
        self.fill(redis, 2)
        source = self.user([redis], "+@read")
        summary = self.copy(source, "/dev/null", exits=1)
        self.assert_warns(summary, "+select")
        self.assertEqual((summary["copied"], self.copy(f"{source}/0", "/dev/null")["copied"]), (2, 2))

    def test_a_refused_select_names_its_database(self):
        redis = self.server()
        redis("SELECT", 3)
        self.fill(redis, 1)
        self.assertIn("database 3", self.copy(self.user([redis], "+@read", "+info"), "/dev/null", exits=4)["error"])

    def test_a_database_above_15_must_be_accepted(self):
        redis = self.server("--databases", "100")
        redis("SELECT", 16)
        self.fill(redis, 2)
        self.assert_warns(self.copy(self.source, url(self.nodes), exits=1), "--namespace 16")
        self.assert_arrived(2, namespace="16")
        self.assertEqual(self.copy(self.source, "/dev/null", "--namespace", "16")["copied"], 2)

    def test_a_namespace_that_selects_no_database_is_refused(self):
        self.server()
        self.copy(self.source, "/dev/null", "-n", "shop", exits=2)
        self.copy(f"{self.source}/2", "/dev/null", "-n", "1", exits=2)

    def test_hyperloglogs_keep_their_counts(self):
        redis = self.server()
        redis("PFADD", "sparse", "a")
        redis("PFADD", "dense", *range(5000))
        redis("SET", "text", "HYLL is how this string begins")
        self.assertEqual(self.copy(self.source, url(self.nodes))["copied"], 3)
        with Redis(f"{self.nodes.network}.1", REDIS) as node:
            for key in ("sparse", "dense"):
                self.assertEqual(node("PFCOUNT", key), redis("PFCOUNT", key))

    def test_a_replica_must_be_in_sync(self):
        primary = f"{self.network}.2"
        replica = self.server("--replicaof", primary, str(PORT))
        self.assert_warns(self.copy(self.source, "/dev/null", exits=1), "not in sync")
        self.assert_warns(self.copy(self.user([replica], "+@read") + "/0", "/dev/null", exits=1), "may be out of sync")
        self.fill(self.server("--repl-diskless-sync-delay", "0", number=2), 5)
        until("the replica has the keys", lambda: replica("DBSIZE") == b"5")
        until("the replica is in sync", lambda: b"master_link_status:up" in replica("INFO"))
        self.assertEqual(self.copy(self.source, "/dev/null")["copied"], 5)

    def test_a_value_arrives_with_its_own_ttl(self):
        redis, writes = self.server(), []

        class Proxy(socketserver.StreamRequestHandler):
            """Has another client write between a GET and the next command."""

            def handle(self):
                with connect(f"{redis.host}:{PORT}") as server:
                    while request := Reply.read(self.rfile):
                        send(server, request.raw)
                        reply = Reply.read(server)
                        if b"\r\nGET\r\n" in request.raw and writes:
                            redis("SET", "k", *writes.pop())
                        self.wfile.write(reply.raw)

        proxy = self.enterContext(socketserver.ThreadingTCPServer((redis.host, 0), Proxy))
        threading.Thread(target=proxy.serve_forever).start()
        self.addCleanup(proxy.shutdown)
        for rights in "+@all", "+@read":
            source = self.user([redis], rights).replace(f":{PORT}", f":{proxy.server_address[1]}/0")
            for old, new in itertools.permutations([(0,), (1000, "EX", 1000), (2000, "EX", 2000)], 2):
                redis("SET", "k", *old)
                writes.append(new)
                self.copy(source, url(self.nodes), "--overwrite")
                self.assertEqual(round((self.ours.ttl_ms(b"k") or 0) / 1000, -3), int(self.ours.get(b"k")))
                self.assertEqual(writes, [])

    def test_a_closed_connection_is_opened_again(self):
        redis = self.server()
        for database, rights in ("1", ["+@all"]), ("2", ["+@read", "+select"]):
            redis("SELECT", database)
            self.fill(redis, 200)
            redis("CONFIG", "RESETSTAT")
            with self.paused_copy(f"{self.user([redis], *rights)}/{database}", redis):
                self.assertEqual(redis("CLIENT", "KILL", "USER", "reader"), b"1")
            self.assert_arrived(200, namespace=database)

    def test_a_restart_fails_the_copy(self):
        redis = self.server()
        self.fill(redis, 300)
        with self.paused_copy(self.source, redis, exits=3) as summary:
            redis.process.kill()
            redis.process.wait()
            self.server()
        self.assertIn("restarted", summary["error"])

    def test_a_password_file_is_read_whole(self):
        redis, file = self.server(), Path(self.work) / "password"
        for password, contents in [
            (b"#Secret1", b"#Secret1\n"),
            (b" pass #word ", b" pass #word \r\n"),
            (b"caf\xe9", b"caf\xe9"),
            (b"sesame", b"# a token file\nsesame # of Redis\n"),
            (b"two words", "two words\r\n".encode("utf-16")),
            (b"sesame", "sesame # of Redis\r\n".encode("utf-8-sig")),
        ]:
            redis("CONFIG", "SET", "requirepass", password)
            file.write_bytes(contents)
            self.copy(self.source, "/dev/null", "--source-token-file", file)

    def test_a_change_of_the_eviction_order_is_announced(self):
        redis = self.server("--maxmemory-policy", "allkeys-lru")
        self.assert_warns(self.copy(self.user([redis], "+@read", "+info"), "/dev/null"), "+client|no-touch")
