"""What the checks share: the command, and requests to nodes."""

import http.client
import json
import os
import subprocess
import tempfile
import unittest
from urllib.parse import quote

from nodes import API, GUARD_S, Cluster
from protocols import exchange

NODE = os.environ["NODE"]


def url(cluster, port=API, number=1):
    return f"http://{cluster.address(number, port)}"


def path(key, namespace="0"):
    below = "/v1/cache" if namespace == "0" else f"/v1/ns/{namespace}/cache"
    return f"{below}/{'%6Beys' if key == b'keys' else quote(key, safe='')}"


class Client:
    def __init__(self, cluster):
        self.connection = http.client.HTTPConnection(cluster.address(1, API), timeout=GUARD_S)

    def ask(self, method, target, body=None, headers=None):
        return exchange(self.connection, method, target, body, {"X-Cache-Consistency": "QUORUM"} | (headers or {}))

    def get(self, key, namespace="0"):
        response = self.ask("GET", path(key, namespace))
        return response.body if response.status == 200 else None

    def ttl_ms(self, key, namespace="0"):
        ttl_ms = self.ask("HEAD", path(key, namespace)).getheader("X-Cache-Ttl-Ms")
        return ttl_ms and int(ttl_ms)


class Check(unittest.TestCase):
    def setUp(self):
        self.work = self.enterContext(tempfile.TemporaryDirectory())

    def cluster(self, nodes):
        return self.enterContext(Cluster(NODE, self.work, [1] * nodes, HYPERCACHE_MEMORY_LIMIT="256MiB"))

    def client(self, cluster):
        client = Client(cluster)
        self.addCleanup(client.connection.close)
        return client

    def hypercache(self, *arguments, exits=0):
        ran = subprocess.run([NODE, *arguments], env={}, capture_output=True, text=True, check=False)
        self.assertEqual(ran.returncode, exits, ran.stdout + ran.stderr)
        return ran.stdout

    def copy(self, *arguments, exits=0):
        return json.loads(self.hypercache("copy", "--json", *arguments, exits=exits))
