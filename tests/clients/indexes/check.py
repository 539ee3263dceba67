"""Applications whose index of keys only grows. `run` says what this needs."""

import base64
import json
import os
import re
import subprocess
import tempfile
import unittest
from pathlib import Path

from nodes import REDIS, Cluster, listens, running, until
from protocols import Redis, ask_http

NODE, RELEASED, KEPT = (os.environ[name] for name in ("NODE", "RELEASED", "KEPT"))
EXAMPLES = Path(__file__).resolve().parents[3] / "chart/hypercache/examples"
# More than 4 MiB hold of either application's keys.
KEYS = 60_000
LEAST_LIMITS = {f"HYPERCACHE_{name}_LIMIT": "4MiB" for name in ("VALUE", "COLLECTION", "BODY")}
GITEA = """
I_AM_BEING_UNSAFE_RUNNING_AS_ROOT = {is_root}
[server]
HTTP_ADDR = {host}
HTTP_PORT = 3000
DISABLE_SSH = true
OFFLINE_MODE = true
[database]
DB_TYPE = sqlite3
[security]
INSTALL_LOCK = true
[cron.update_checker]
ENABLED = false
[cache]
ADAPTER = redis
HOST = redis://{cache}/0
"""


def output(*command, **options):
    return subprocess.check_output(command, text=True, **options)


class Client(Redis):
    def shown(self, reply):
        return reply.plain(lambda leaf: int(leaf.contents) if leaf.kind == ":" else leaf.contents.decode())


class Indexes(unittest.TestCase):
    def setUp(self):
        self.work = self.enterContext(tempfile.TemporaryDirectory())

    def install(self, *examples, **settings):
        """As many nodes as the chart installs with these examples, with their memory."""
        values = [f"--values={EXAMPLES / name}.yaml" for name in examples]
        text = output("helm", "template", EXAMPLES.parent, "--show-only=templates/statefulset.yaml", *values)
        text = text.replace("$(CONTAINER_MEMORY)", re.search(r"memory: (\w+)", text)[1])
        limits = dict(re.findall(r'name: (HYPERCACHE_\w+_LIMIT)\s+value: "(.*)"', text))
        cores = [2] * int(re.search(r"replicas: (\d+)", text)[1])
        self.cluster = self.enterContext(Cluster(NODE, self.work, cores, zones="abc", **limits | settings))

    def ask(self, *words, node=1):
        with Client(self.cluster.address(node, REDIS)) as client:
            return client(*words)

    def gitea(self):
        """Starts Gitea. Returns a function that creates a repository, and returns the status of its page."""
        host, configuration = f"{self.cluster.network}.200", Path(self.work, "app.ini")
        configuration.write_text(GITEA.format(is_root=os.geteuid() == 0, host=host, cache=self.cluster.address(1, REDIS)))
        command, address = ["gitea", "--work-path", self.work, "--config", configuration], f"{host}:3000"
        environment = os.environ | {"HOME": self.work}
        self.enterContext(running([*command, "web"], stdout=subprocess.DEVNULL, env=environment))
        until("Gitea listens", lambda: listens(address))
        user = "--username=ada", "--password=a-password", "--email=ada@example.com", "--must-change-password=false"
        output(*command, "admin", "user", "create", *user, env=environment)
        headers = {"Authorization": b"Basic " + base64.b64encode(b"ada:a-password"), "Content-Type": "application/json"}

        def new_page(name):
            created = ask_http(address, "POST", "/api/v1/user/repos", json.dumps({"name": name, "auto_init": True}), headers)
            self.assertEqual(201, created.status, created.body)
            return ask_http(address, "GET", f"/ada/{name}").status

        self.assertEqual(200, new_page("first"))
        return new_page

    def grow_giteas_index(self):
        """Adds fields as months of use do, until there are enough or not even the shortest fits."""
        for start in range(0, KEYS, 200):
            fields = [f"last_commit:{number:064x}" for number in range(start, start + 200)]
            if self.ask("HSET", "MacaronCache", *(word for field in fields for word in (field, 0))) != 200:
                for field in [*fields, *range(30)]:
                    self.ask("HSET", "MacaronCache", field, 0)
                return

    def fill_set(self, mib):
        """Fills a set until not one more member fits into so many MiB, and returns them."""
        members = [f"{number:01000}" for number in range((mib << 20) // 1002)]
        for start in range(0, len(members), 500):
            added = members[start:start + 500]
            self.assertEqual(len(added), self.ask("SADD", "index", *added))
        self.assertIn("HYPERCACHE_COLLECTION_LIMIT", self.ask("SADD", "index", "x" * 1000))
        return members

    def members(self, node):
        return self.ask("SMEMBERS", "index", node=node)

    def scanned_members(self, node):
        cursor, members = self.ask("SSCAN", "index", 0, node=node)
        while cursor != "0":
            cursor, page = self.ask("SSCAN", "index", cursor, node=node)
            members += page
        return sorted(members)

    def assert_whole(self, members, read):
        for node in self.cluster.processes:
            until(f"n{node} has every member", lambda node=node: self.ask("SCARD", "index", node=node) == len(members))
            self.assertTrue(read(node) == members, f"n{node}")

    def test_gitea_serves_new_pages_beyond_4_mib(self):
        self.install("three-pods")
        new_page = self.gitea()
        self.grow_giteas_index()
        before = self.ask("HLEN", "MacaronCache")
        self.assertEqual(200, new_page("second"))
        self.assertGreater(before, KEYS)
        self.assertGreater(self.ask("HLEN", "MacaronCache"), before)

    def test_status_leads_to_the_key_that_breaks_gitea(self):
        self.install("three-pods", **LEAST_LIMITS)
        new_page = self.gitea()
        self.grow_giteas_index()
        self.assertEqual(500, new_page("second"))
        other_node = self.cluster.page(2)
        note = "HYPERCACHE_COLLECTION_LIMIT: `hypercache top`"
        until("status notes the refusals", lambda: note in " ".join(output(NODE, "status", other_node).split()), pause_s=0.5)
        self.assertRegex(output(NODE, "top", other_node), "Largest keys .* MacaronCache")
        self.ask("DEL", "MacaronCache")
        self.assertEqual(200, new_page("third"))

    def test_keyv_clears_all_entries_beyond_4_mib(self):
        self.install("three-pods")
        indexed = int(output("node", f"{KEPT}/keyv.mjs", self.cluster.address(1, REDIS), str(KEYS)))
        self.assertEqual((KEYS, 0), (indexed, len(self.ask("KEYS", "*"))))

    def test_one_request_names_all_members_through_an_owner_and_another_node(self):
        self.install()
        # They share a zone, so only one of them has the key.
        for node in 1, 4:
            members = self.fill_set(32)
            self.assert_whole(members, self.members)
            self.assertEqual(len(members), self.ask("SREM", "index", *members, node=node))

    def test_a_rollback_keeps_the_largest_collection(self):
        self.install("three-pods")
        members = self.fill_set(256)
        for node in self.cluster.processes:
            self.cluster.replace(node, RELEASED)
            self.assertEqual(500, self.ask("SREM", "index", *members[100:600], node=3))
            del members[100:600]
        # The default buffer limit has no room for all members in one reply.
        self.assert_whole(members, self.scanned_members)
