"""Stock HTTP clients on their defaults."""

import json
import os
import signal
import subprocess
import tempfile
import unittest
import urllib.request

from nodes import API, GUARD_S, REDIS, Cluster, running, until
from protocols import Redis

KEPT = os.environ["KEPT"]
JAVA = ["java", "-cp", f"{KEPT}/classes:{KEPT}/jars/*"]
READERS = {"Axios": ["node", f"{KEPT}/read-back.mjs"], "RestTemplate": [*JAVA, "ReadBack"]}
STORED = {"string": "hello", "envelope": "aGVsbG8=", "object": {"name": "Ann"}, "explicit": {"name": "Ann"}, "bytes": "AP8="}
# As many as Apache's pool sends at once.
KEYS = [f"counter-{number}" for number in range(5)]


class StockClients(unittest.TestCase):
    def start(self, **settings):
        work = self.enterContext(tempfile.TemporaryDirectory())
        cluster = self.enterContext(Cluster(os.environ["NODE"], work, [2] * 3, **settings))
        return cluster, f"http://{cluster.address(1, API)}/v1/cache/"

    def test_clients_read_what_they_stored(self):
        _, url = self.start()
        for name, reader in READERS.items():
            self.assertEqual(STORED, json.loads(subprocess.check_output([*reader, url + name], timeout=GUARD_S)), name)

    def test_apache_counts_once_beside_stalled_owners(self):
        cluster, url = self.start(HYPERCACHE_PEER_TIMEOUT="1s", HYPERCACHE_HEARTBEAT="3s")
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
