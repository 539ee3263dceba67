"""Stock clients that put a whole process on one connection have all their limiters and writes under way at once.

The node's peers are frozen meanwhile, so none of those requests has waited for a round trip of another.
"""

import os
import signal
import subprocess
import tempfile
import unittest

from nodes import MANAGEMENT, REDIS, Cluster, running, until
from protocols import ask_http

KEPT = os.environ["KEPT"]
USERS = 50
SETTINGS = {
    "HYPERCACHE_PEER_TIMEOUT": "10m",
    "HYPERCACHE_HEARTBEAT": "1m",
    "HYPERCACHE_IO_DRIVER": "epoll",
}


class SharedConnection(unittest.TestCase):
    def setUp(self):
        work = self.enterContext(tempfile.TemporaryDirectory())
        self.cluster = self.enterContext(Cluster(os.environ["NODE"], work, [2, 1, 1], **SETTINGS))

    def in_flight(self):
        lines = ask_http(self.cluster.address(1, MANAGEMENT), "GET", "/metrics").body.decode().splitlines()
        return sum(int(line.split()[-1]) for line in lines if line.startswith("hypercache_dist_operations_in_flight"))

    def signal_peers(self, number):
        for peer in (2, 3):
            self.cluster.processes[peer].send_signal(number)

    def assert_overlaps(self, *command):
        command = [*command, *self.cluster.address(1, REDIS).split(":")]
        client = self.enterContext(running(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True))
        print(1, file=client.stdin, flush=True)
        self.assertEqual(client.stdout.readline(), "1\n")
        until("nothing is in flight", lambda: self.in_flight() == 0)
        self.signal_peers(signal.SIGSTOP)
        for peer in (2, 3):
            os.waitpid(self.cluster.processes[peer].pid, os.WUNTRACED)
        print(USERS, file=client.stdin, flush=True)
        until("all requests are under way", lambda: self.in_flight() == 2 * USERS)
        self.signal_peers(signal.SIGCONT)
        self.assertEqual(client.stdout.readline(), f"{USERS}\n")

    def test_ioredis_with_rate_limiter_flexible(self):
        self.assert_overlaps("node", f"{KEPT}/limiter.mjs")

    def test_lettuce(self):
        self.assert_overlaps("java", "-cp", f"{KEPT}/classes:{KEPT}/jars/*", "LettuceLimiter")
