"""Imports from real memcached servers."""

import base64
import json
import os
import signal
import socket
import subprocess
import threading
from pathlib import Path

from common import NODE, Check, url
from nodes import GUARD_S, MEMCACHED, claim_network, listens, running, until
from protocols import ask_memcached, connect, send


def named(key):
    return base64.b64encode(key) + b" b"


def store(address, items):
    """Each item is a key, a value, flags and a TTL."""
    with connect(address) as stream:
        for key, value, flags, ttl in items:
            stream.write(b"ms %b %d b q F%d T%d\r\n%b\r\n" % (base64.b64encode(key), len(value), flags, ttl, value))
        send(stream, b"mn\r\n")
        assert stream.readline() == b"MN\r\n"


def read(address, keys):
    """The value, flags and TTL of each key."""
    found = []
    with connect(address) as stream:
        for key in keys:
            send(stream, b"mg %b v f t\r\n" % named(key))
            _, size, flags, ttl = stream.readline().split()
            found.append((stream.read(int(size) + 2)[:-2], int(flags[1:]), int(ttl[1:])))
    return found


class FromMemcached(Check):
    def setUp(self):
        super().setUp()
        network, claim = claim_network()
        self.addCleanup(claim.close)
        self.theirs = f"{network}.1:{MEMCACHED}"
        self.source = f"memcached://{self.theirs}"
        self.nodes = self.cluster(1)
        self.ours = self.nodes.address(1, MEMCACHED)

    def server(self, *options):
        # Without -u it refuses to run as root. Other users stay who they are.
        process = self.enterContext(running([os.environ["MEMCACHED"], "-u", "root", "-t", "1", "-l", self.theirs, "-p", str(MEMCACHED), *options]))
        until("memcached listens", lambda: listens(self.theirs))
        return process

    def test_values_arrive_with_their_flags_and_ttls(self):
        self.server()
        items = [(b"a b\r\n\xff%+", b"\r\nEND\r\n", 2**32 - 1, 0), (b"empty", b"", 1, 0), (b"large", os.urandom(1_000_000), 0, 0)]
        items += [(b"key:%d" % number, b"%d" % number, number, 0) for number in range(1500)]
        store(self.theirs, [*items, (b"session", b"s", 16, 3600)])
        summary = self.copy(self.source, url(self.nodes))
        self.assertEqual((summary["copied"], summary["skipped"], summary["warnings"]), (len(items) + 1, {}, []))
        self.assertEqual(read(self.ours, [key for key, *_ in items]), [(value, flags, -1) for _, value, flags, _ in items])
        [(_, flags, ttl)] = read(self.ours, [b"session"])
        self.assertTrue(flags == 16 and 3400 < ttl <= 3601, (flags, ttl))
        self.assertEqual(self.copy(self.source, url(self.nodes))["skipped"], {"exists": len(items) + 1})
        self.assertEqual(self.copy(self.source, "/dev/null", "--match", "key:1?")["copied"], 10)

    def test_a_padded_counter_goes_on_counting(self):
        self.server()
        ask_memcached(self.theirs, "set hits 0 0 3\r\n100\r\ndecr hits 91")
        self.copy(self.source, url(self.nodes))
        self.assertEqual(read(self.ours, [b"hits"]), [(b"9  ", 0, -1)])
        self.assertEqual(ask_memcached(self.ours, "incr hits 1"), ["10"])

    def test_a_stale_value_stays_stale_and_a_lease_is_no_value(self):
        self.server()
        ask_memcached(self.theirs, "ms old 1\r\nv\r\nmd old I\r\nmg missing N60")
        summary = self.copy(self.source, url(self.nodes))
        self.assertEqual((summary["copied"], summary["skipped"]), (1, {"expired": 1}))
        self.assertEqual(ask_memcached(self.ours, "mg old v\r\nmg missing v"), ["VA 1 X", "v", "EN"])

    def test_the_next_reader_of_a_stale_value_is_still_told_to_recompute_it(self):
        self.server()
        keys = [b"page", b"a b", b"taken"]
        store(self.theirs, [(key, b"old", 0, 600) for key in keys])
        ask_memcached(self.theirs, "".join(f"md {named(key).decode()} I\r\n" for key in keys) + "mg taken")
        self.assertEqual(self.copy(self.source, url(self.nodes))["copied"], 3)
        replies = ask_memcached(self.theirs, "\r\n".join(f"mg {named(key).decode()}" for key in keys))
        self.assertEqual(replies, ["HD X W", "HD X W", "HD Z X"])

    def test_the_copy_waits_while_the_hash_table_grows(self):
        """A real table has grown within moments, so a model gives memcached's replies, with and without the OK of 1.6.43."""
        locked = b"ERROR locked try again later\r\n"
        replies = [b"EN\r\n", locked, b"OK\r\n" + locked, b"OK\r\nkey=k exp=-1 size=60\nEND\r\n", b"VA 1 f0 t-1 c1\r\nv\r\n"]

        def serve():
            with listener.accept()[0] as client, client.makefile("rb") as requests:
                for reply in replies:
                    requests.readline()
                    client.sendall(reply)

        listener = self.enterContext(socket.create_server((self.theirs.split(":")[0], MEMCACHED)))
        threading.Thread(target=serve, daemon=True).start()
        self.assertEqual(self.copy(self.source, url(self.nodes))["copied"], 1)

    def test_what_cannot_be_carried_is_named(self):
        self.server("-I", "8m")
        store(self.theirs, [(b"huge", b"v" * (5 << 20), 0, 0), (b"small", b"v", 0, 0)])
        key = b"k " * 125
        with connect(self.theirs) as stream:
            send(stream, bytes([0x80, 1, 0, len(key), 8, 0, 0, 0]) + (8 + len(key)).to_bytes(4) + bytes(20) + key)
            self.assertEqual(stream.read(24)[6:8], b"\0\0")
        report = Path(self.work) / "report"
        self.assertEqual(self.copy(self.source, url(self.nodes), "--report", report, exits=1)["copied"], 1)
        reasons = {line["key"]: line["reason"] for line in map(json.loads, report.read_text().splitlines())}
        self.assertEqual(reasons, {"huge": "refused", key.decode(): "unreadable"})

    def test_the_copy_is_no_use_of_a_key(self):
        self.server()
        store(self.theirs, [(b"cold", b"v", 0, 0)])
        self.copy(self.source, "/dev/null")
        self.assertEqual(ask_memcached(self.theirs, "mg cold h"), ["HD h0"])

    def test_a_slow_copy_holds_no_lock_of_the_source_and_fails_if_that_stops(self):
        server = self.server()
        store(self.theirs, ((b"%0100d" % number, b"v", 0, 0) for number in range(60_000)))
        command = [NODE, "copy", "--json", "--rate", "1000", self.source, "/dev/null"]
        with running(command, env={}, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as copy:
            until("the copy reads values", lambda: "STAT get_hits 0" not in ask_memcached(self.theirs, "stats"))
            copy.send_signal(signal.SIGSTOP)
            self.assertIn("STAT lru_crawler_running 0", ask_memcached(self.theirs, "stats"))
            server.kill()
            copy.send_signal(signal.SIGCONT)
            self.assertIn(f"memcached at {self.theirs}", json.load(copy.stdout)["error"])
            self.assertEqual(copy.wait(GUARD_S), 3)

    def test_a_login_over_tls(self):
        work = Path(self.work)
        (work / "users").write_text("ann:se@me\n")
        (work / "password").write_text("se@me\n")
        request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -keyout key -out cert -subj /CN=test -addext"
        subprocess.run([*request.split(), f"subjectAltName=IP:{self.theirs.split(':')[0]}"], cwd=work, check=True, capture_output=True)
        self.server("-Y", work / "users", "-Z", "-o", f"ssl_chain_cert={work / 'cert'},ssl_key={work / 'key'}")
        for login, options, exits in [
            ("ann:se%40me@", [], 0),
            ("ann@", ["--source-token-file", work / "password"], 0),
            ("ann:wrong@", [], 4),
            ("", [], 4),
            ("ann@", [], 2),
        ]:
            self.copy(f"memcacheds://{login}{self.theirs}", "/dev/null", "--source-cacert", work / "cert", *options, exits=exits)
        self.assertIn("--source-cacert", self.copy(f"memcacheds://{self.theirs}", "/dev/null", exits=3)["error"])
        self.assertIn("memcacheds://", self.copy(self.source, "/dev/null", exits=3)["error"])

    def test_a_server_without_logins_does_not_store_the_password(self):
        self.server()
        self.copy(f"memcached://ann:secret@{self.theirs}", "/dev/null")
        self.assertIn("STAT total_items 0", ask_memcached(self.theirs, "stats"))

    def test_a_source_that_cannot_be_read_says_why(self):
        self.assertIn("cannot reach memcached", self.copy(self.source, "/dev/null", exits=3)["error"])
        self.assertIn("http://", self.copy(f"memcached://{self.ours}", "/dev/null", exits=3)["error"])
        self.server("-X")
        self.assertIn("without -X", self.copy(self.source, "/dev/null", exits=3)["error"])
        self.assertIn("namespace 0", self.copy(self.source, "/dev/null", "-n", "1", exits=2)["error"])
        self.assertIn("only be the source", self.copy(url(self.nodes), self.source, exits=2)["error"])
