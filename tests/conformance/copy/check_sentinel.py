"""Copies from and to the primary that a real Sentinel watches."""

import os
import subprocess
from pathlib import Path

from common import url
from nodes import listens, running, until
from servers import PORT, Redis, WithRedis


class BehindSentinel(WithRedis):
    def sentinel(self, *settings):
        host, file = f"{self.network}.9", Path(self.work) / "sentinel.conf"
        file.write_text("\n".join([f"bind {host}", f"port {PORT}", "protected-mode no", *settings, ""]))
        self.enterContext(running([os.environ["SERVER"], file, "--sentinel"], cwd=self.work, stdout=subprocess.DEVNULL))
        until("the Sentinel listens", lambda: listens(f"{host}:{PORT}"))
        return f"redis://{host}:{PORT}"

    def watching(self, name, number):
        return f"sentinel monitor {name} {self.network}.{number} {PORT} 1"

    def test_keys_come_from_the_primary_and_go_back_to_it(self):
        primary, sentinel = self.server(), self.sentinel(self.watching("mymaster", 1))
        self.fill(primary, 50)
        self.assertEqual(self.copy(sentinel, url(self.nodes))["copied"], 50)
        self.assert_arrived(50)
        primary("FLUSHALL")
        self.assertEqual((self.copy(url(self.nodes), sentinel)["copied"], primary("DBSIZE")), (50, b"50"))

    def test_one_of_several_primaries_must_be_named(self):
        self.fill(self.server(number=2), 3)
        sentinel = self.sentinel(self.watching("gone", 1), self.watching("shop", 2))
        self.assertIn("gone, shop; end its URL with ?master_name=", self.copy(sentinel, "/dev/null", exits=2)["error"])
        self.assertEqual(self.copy(f"{sentinel}/0?master_name=shop", "/dev/null")["copied"], 3)
        self.assertIn("no primary named blog", self.copy(f"{sentinel}?master_name=blog", "/dev/null", exits=2)["error"])
        self.assertIn("the Sentinel announces", self.copy(f"{sentinel}?master_name=gone", "/dev/null", exits=3)["error"])

    def test_a_sentinel_and_its_primary_may_differ_in_their_passwords(self):
        primary, sentinel = self.server(), self.sentinel(self.watching("mymaster", 1))
        watcher = self.enterContext(Redis(f"{self.network}.9"))
        primary("SET", "k", "v")
        for of_sentinel, of_primary, login, options, exits in [
            ("", "p", ":p@", [], 0),
            ("", "p", "", ["--source-token", "p"], 0),
            ("", "p", ":wrong@", [], 4),
            ("p", "p", ":p@", [], 0),
            ("s", "p", ":s@", ["--source-token", "p"], 0),
            ("s", "p", ":p@", [], 4),
            ("s", "", ":s@", [], 0),
        ]:
            for server, password in (watcher, of_sentinel), (primary, of_primary):
                server("ACL", "SETUSER", "default", "resetpass", f">{password}" if password else "nopass")
            summary = self.copy(sentinel.replace("//", f"//{login}"), "/dev/null", *options, exits=exits)
            self.assertEqual(summary.get("copied"), None if exits else 1)
