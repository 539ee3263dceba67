"""ioredis sends a command again if it has not read its reply, so a stopping node must let it read them all."""

import json
import os
import subprocess
import tempfile
import unittest

from nodes import GUARD_S, REDIS, Cluster, running


class Stops(unittest.TestCase):
    def test_busy_clients_count_each_increment_once(self) -> None:
        work = self.enterContext(tempfile.TemporaryDirectory())
        cluster = self.enterContext(Cluster(os.environ["NODE"], work, [1] * 3, HYPERCACHE_PEER_TIMEOUT="2s"))
        surplus = []
        for stop in range(6):
            leaving, staying = stop % 3 + 1, (stop + 1) % 3 + 1
            command = ["node", "count.mjs", str(stop), cluster.address(leaving, REDIS), cluster.address(staying, REDIS)]
            with running(command, cwd=os.environ["KEPT"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as clients:
                self.assertEqual(clients.stdout.readline(), "connected\n")
                cluster.replace(leaving, cluster.binary)
                result = json.loads(clients.communicate(timeout=GUARD_S)[0])
            surplus.append(sum(abs(count - result["made"]) for count in result["counts"]))
        self.assertEqual(surplus, [0] * 6)
