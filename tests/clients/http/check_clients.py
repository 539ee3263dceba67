"""Stock HTTP clients on their defaults, and the recipes of examples/, under the standard HTTP semantics."""

import json
import os
import signal
import subprocess
import tempfile
import unittest
import urllib.request

import check_recipes
from install import RECOMMENDED
from nodes import API, GUARD_S, REDIS, Cluster, running, until
from protocols import Redis

KEPT = os.environ["KEPT"]
JAVA = ["java", "-cp", f"{KEPT}/classes:{KEPT}/jars/*"]
READERS = {"Axios": ["node", f"{KEPT}/read-back.mjs"], "RestTemplate": [*JAVA, "ReadBack"]}
STANDARD = {"HYPERCACHE_HTTP_SEMANTICS": "standard"}
STORED = {"string": "hello", "envelope": "aGVsbG8=", "object": {"name": "Ann"}, "explicit": {"name": "Ann"}, "bytes": "AP8="}
# As many as Apache's pool sends at once.
KEYS = [f"counter-{number}" for number in range(5)]


class StockClients(unittest.TestCase):
    def start(self, **settings):
        work = self.enterContext(tempfile.TemporaryDirectory())
        cluster = self.enterContext(Cluster(os.environ["NODE"], work, [2] * 3, **RECOMMENDED, **settings))
        return cluster, f"http://{cluster.address(1, API)}/v1/cache/"

    def read_back(self, **settings):
        _, url = self.start(**settings)
        return {name: json.loads(subprocess.check_output([*it, url + name], timeout=GUARD_S)) for name, it in READERS.items()}

    def test_clients_read_what_they_stored(self):
        self.assertEqual(dict.fromkeys(READERS, STORED), self.read_back(**STANDARD))

    def test_default_nodes_give_the_value_only_on_request(self):
        for name, read in self.read_back().items():
            self.assertEqual((STORED["explicit"], STORED["envelope"]), (read["explicit"], read["envelope"]), name)
            self.assertIn("value_encoding", read["string"], name)

    def test_apache_counts_once_beside_stalled_owners(self):
        cluster, url = self.start(HYPERCACHE_PEER_TIMEOUT="1s", HYPERCACHE_HEARTBEAT="3s", **STANDARD)
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True, "bufsize": 1}
        client = self.enterContext(running([*JAVA, "Increments", url], **pipes))
        print("warm", file=client.stdin)
        client.stdout.readline()

        def unknown_outcomes():
            with urllib.request.urlopen(cluster.page() + "metrics", timeout=GUARD_S) as metrics:
                return sum(float(line.split()[-1]) for line in metrics if line.startswith(b"hypercache_dist_conditional_unknown_total"))

        before, peers = unknown_outcomes(), [cluster.processes[2], cluster.processes[3]]
        for peer in peers:
            peer.send_signal(signal.SIGSTOP)
            os.waitpid(peer.pid, os.WUNTRACED)
        print(*KEYS, sep="\n", file=client.stdin)
        until("a write has an unknown outcome", lambda: unknown_outcomes() > before)
        for peer in peers:
            peer.send_signal(signal.SIGCONT)
        answers = [client.stdout.readline().split(" ", 2) for _ in KEYS]

        allowed = {("200", None): {1}, ("500", "unknown"): {0, 1}, ("503", "none"): {0}}
        with Redis(cluster.address(1, REDIS)) as reader:
            for key, status, body in answers:
                count = until("the owners agree", lambda key=key: (it := reader.pipeline([("INCRBY", key, 0)])[0]).startswith(b":") and it)
                self.assertIn(int(count[1:]), allowed.get((status, json.loads(body).get("outcome")), ()), (status, body))
        self.assertIn("500", [status for _, status, _ in answers])


class Recipes(check_recipes.RecipesTest):
    SETTINGS = STANDARD
