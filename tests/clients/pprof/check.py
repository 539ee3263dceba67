"""`go tool pprof` reads a node's profile, and finds whole stacks in it."""

import os
import re
import subprocess
import tempfile
import unittest

from nodes import MANAGEMENT, REDIS, Cluster, running
from protocols import Redis

SCRIPT = "pcall(error) return redis.call('incr', KEYS[1])"


class Profile(unittest.TestCase):
    def check(self, driver):
        work = self.enterContext(tempfile.TemporaryDirectory())
        cluster = self.enterContext(Cluster(os.environ["NODE"], work, [2, 1, 1], HYPERCACHE_IO_DRIVER=driver))
        client = self.enterContext(Redis(cluster.address(1, REDIS)))
        url = f"http://{cluster.address(1, MANAGEMENT)}/debug/pprof/profile?seconds=10"
        command = ["go", "tool", "pprof", "-top", "-cum", "-nodecount=200", "-relative_percentages", "-focus=thread core", url]
        rounds = 0
        with running(command, stdout=subprocess.PIPE, text=True, env=os.environ | {"PPROF_TMPDIR": work}) as pprof:
            while pprof.poll() is None:
                rounds += 1
                self.assertEqual(client.pipeline([["EVAL", SCRIPT, 1, key] for key in range(50)]), [b":%d\r\n" % rounds] * 50)
            report = pprof.stdout.read()
        self.assertIn("luau_execute", report)
        whole = float(re.search(r"([\d.]+)%  \S+in_own_frame", report)[1])
        print(f"{driver}: {whole} % of the cores' stacks are whole")
        self.assertGreater(whole, 90)

    def test_epoll(self):
        self.check("epoll")

    def test_io_uring(self):
        self.check("io_uring")
