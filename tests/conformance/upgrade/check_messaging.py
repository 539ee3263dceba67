"""Key events and BCAST while a node runs the last release."""

import os
import tempfile
import unittest

from nodes import REDIS, Cluster
from protocols import Redis, Reply

NODE = os.environ["NODE"]
RELEASE = os.environ["RELEASE"]
TURN_ON = ("CONFIG", "SET", "notify-keyspace-events", "E$")
BROADCAST = ("CLIENT", "TRACKING", "ON", "BCAST")


class Messaging(unittest.TestCase):
    def client(self, node):
        return self.enterContext(Redis(self.cluster.address(node, REDIS)))

    def test_each_release_announces_its_writes_to_the_other(self):
        work = self.enterContext(tempfile.TemporaryDirectory())
        self.cluster = self.enterContext(Cluster(NODE, work, [2, 1, 1]))
        self.cluster.replace(3, RELEASE)
        self.assertEqual(self.client(1)(*TURN_ON), b"+OK\r\n")
        for writer, reader in (1, 3), (3, 1):
            listener, follower, key = self.client(reader), self.client(reader), b"from-%d" % writer
            listener("SUBSCRIBE", "__keyevent@0__:set")
            follower("HELLO", 3)
            self.assertEqual(follower(*BROADCAST, "PREFIX", key), b"+OK\r\n")
            self.assertEqual(self.client(writer)("SET", key, 1), b"+OK\r\n")
            self.assertEqual(Reply.read(listener.stream).contents[2].contents, key)
            self.assertIn(key + b"\r\n", follower.stream)
