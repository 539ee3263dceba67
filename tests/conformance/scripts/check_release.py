"""Scripts beside nodes of the last release, through an upgrade and a rollback."""

import os
import subprocess
import tempfile
import unittest

from nodes import API, REDIS, Cluster, until
from protocols import Redis

NODE, RELEASE = os.environ["NODE"], os.environ["RELEASE"]
# It asks for the time, so an upgraded node notes that in the item.
COUNT = "redis.call('TIME') return redis.call('INCR', KEYS[1])"


class Upgrade(unittest.TestCase):
    def setUp(self):
        self.work = self.enterContext(tempfile.TemporaryDirectory())
        self.cluster = self.enterContext(Cluster(RELEASE, self.work, [2] * 3))

    def ask(self, number, *arguments):
        with Redis(self.cluster.address(number, REDIS)) as client:
            return client(*arguments)

    def await_script(self, number, sha):
        """An older owner drops its scripts in a flush, and gets them back from an upgraded one."""
        until(f"n{number} has the script", lambda: self.ask(number, "SCRIPT", "EXISTS", sha) == b"*1\r\n:1\r\n")

    def test_scripts_outlive_flushes_and_count_on_through_every_node(self):
        sha = self.ask(1, "SCRIPT", "LOAD", COUNT).split()[1]
        for replaced, binary in ((1, NODE), (2, NODE), (3, NODE), (3, RELEASE), (2, RELEASE), (1, RELEASE)):
            self.cluster.replace(replaced, binary)
            for flusher in (1, 2, 3):
                self.assertEqual(self.ask(flusher, "FLUSHALL"), b"+OK\r\n")
                for number in (1, 2, 3):
                    self.await_script(number, sha)
                    self.assertEqual(self.ask(number, "EVAL", COUNT, 1, "n"), b":%d\r\n" % number)

    def test_the_release_restores_its_backup_of_an_item_with_a_time(self):
        self.cluster.replace(1, NODE)
        self.assertEqual(self.ask(1, "EVAL", COUNT, 1, "n"), b":1\r\n")
        self.cluster.replace(1, RELEASE)
        url, backup = f"http://{self.cluster.address(1, API)}", f"{self.work}/backup"
        subprocess.run([RELEASE, "copy", url, backup], check=True, capture_output=True)
        self.assertEqual(self.ask(1, "DEL", "n"), b":1\r\n")
        subprocess.run([RELEASE, "copy", backup, url], check=True, capture_output=True)
        self.assertEqual(self.ask(2, "INCR", "n"), b":2\r\n")
