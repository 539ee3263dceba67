"""Key events, REDIRECT and BCAST while a node runs the last release."""

import os
import tempfile
import unittest

from nodes import REDIS, Cluster, until
from protocols import Redis

NODE = os.environ["NODE"]
RELEASE = os.environ["RELEASE"]
TURN_ON = ("CONFIG", "SET", "notify-keyspace-events", "E$")
BROADCAST = ("CLIENT", "TRACKING", "ON", "BCAST")


class Messaging(unittest.TestCase):
    def client(self, node):
        return self.enterContext(Redis(self.cluster.address(node, REDIS)))

    def test_each_is_refused_by_name_beside_the_release_and_ended_by_a_rollback(self):
        work = self.enterContext(tempfile.TemporaryDirectory())
        self.cluster = self.enterContext(Cluster(NODE, work, [2, 1, 1]))
        client, listener, follower = self.client(1), self.client(1), self.client(2)
        self.assertEqual(client(*TURN_ON), b"+OK\r\n")
        listener("SUBSCRIBE", "__keyevent@0__:set")
        follower("HELLO", 3)
        self.assertEqual(follower(*BROADCAST), b"+OK\r\n")

        self.cluster.replace(3, RELEASE)
        # Reading to the end of a stream succeeds only if the node closes it.
        listener.stream.read()
        follower.stream.read()
        client("HELLO", 3)
        for request in TURN_ON, BROADCAST, ("CLIENT", "TRACKING", "ON", "REDIRECT", 1):
            self.assertRegex(client(*request), b"^-ERR (notify-keyspace-events|CLIENT TRACKING) .* older release")

        self.cluster.replace(3, NODE)
        until("the choice holds again", lambda: b"$E" in client("CONFIG", "GET", TURN_ON[2]))
