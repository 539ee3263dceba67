"""`perf record -g` follows frame pointers, and finds whole stacks on a busy core."""

import os
import re
import subprocess
import tempfile
import unittest

from nodes import REDIS, Cluster, running
from protocols import Redis

SCRIPT = "local t = {} for i = 1, 300 do t[i] = 'v' .. i end return redis.call('set', KEYS[1], table.concat(t))"
# A stack is whole if it reaches the function in which a thread of the node begins.
START = "in_own_frame"


class Stacks(unittest.TestCase):
    def record(self, driver, request):
        """The stacks of the cores of one of three nodes, while it answers `request(key)`."""
        work = self.enterContext(tempfile.TemporaryDirectory())
        with Cluster(os.environ["NODE"], work, [2, 1, 1], HYPERCACHE_IO_DRIVER=driver) as cluster, Redis(cluster.address(1, REDIS)) as client:
            record = f"perf record -q -N -g -e cpu-clock -F 4999 -p {cluster.processes[1].pid} -o {work}/data -- sleep 4"
            with running(record.split()) as perf:
                while perf.poll() is None:
                    self.assertEqual(client.pipeline([request(key) for key in range(100)]), [b"+OK\r\n"] * 100)
            self.assertEqual(perf.returncode, 0, "perf needs root, or a kernel.perf_event_paranoid of at most 2")
        text = subprocess.check_output(f"perf script -i {work}/data --no-inline -F comm,ip,sym".split(), text=True)
        return [stack for stack in text.split("\n\n") if stack.lstrip().startswith("core-")]

    def assert_whole(self, what, stacks):
        self.assertGreater(len(stacks), 100, what)
        whole = sum(START in stack for stack in stacks)
        print(f"{what}: {whole} of {len(stacks)} stacks are whole")
        self.assertGreater(whole / len(stacks), 0.9, what)

    def test_writes(self):
        for driver in "epoll", "io_uring":
            with self.subTest(driver):
                self.assert_whole(f"SET on {driver}", self.record(driver, lambda key: ["SET", key, "v" * 100]))

    def test_scripts(self):
        stacks = self.record("epoll", lambda key: ["EVAL", SCRIPT, 1, key])
        self.assert_whole("within Luau", [stack for stack in stacks if re.search(r" lua[A-Zu]?_", stack)])
