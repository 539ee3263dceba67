"""Tools that list the keys of a memcached."""

import json
import os
import subprocess
import tempfile
import unittest

from nodes import GUARD_S, MEMCACHED, Cluster
from protocols import ask_memcached

NODE, TOOL = os.environ["NODE"], os.environ["MEMCACHED_TOOL"]
KEYS = sorted(f"shop:{number}%" for number in range(300))
EXPIRY = 3_000_000_000


def output(*command):
    return subprocess.run(command, capture_output=True, check=True, timeout=GUARD_S).stdout.decode()


class Listings(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        work = cls.enterClassContext(tempfile.TemporaryDirectory())
        cls.address = cls.enterClassContext(Cluster(NODE, work, [1] * 4)).address(1, MEMCACHED)
        stored = ask_memcached(cls.address, "\r\n".join(f"set {key} 7 {EXPIRY} 2\r\nhi" for key in KEYS))
        assert stored == ["STORED"] * len(KEYS), stored

    def test_php_gets_all_keys(self):
        host, port = self.address.split(":")
        program = f"$m = new Memcached; $m->addServer('{host}', {port}); echo json_encode($m->getAllKeys());"
        self.assertEqual(sorted(json.loads(output("php", "-r", program))), KEYS)

    def test_memcached_tool_dumps_all_items(self):
        items = output("perl", TOOL, self.address, "dump").split("\r\nhi\r\n")
        self.assertEqual(sorted(items), sorted(["", *(f"add {key} 7 {EXPIRY} 2" for key in KEYS)]))

    def test_other_modes_of_memcached_tool_end(self):
        for mode, expected in (("keys", "key=shop"), ("stats", "curr_items"), ("settings", "maxconns"), ("sizes", "disabled"), ("display", "Item_Size")):
            self.assertIn(expected, output("perl", TOOL, self.address, mode))
