"""The clients of examples/, each with a real node that it finds behind one that is gone and one
that cannot serve now.

    NODE=… RUST_CLIENT=… python3 -m unittest check
"""

import json
import os
import subprocess
import tempfile
import threading
import time
import unittest
from base64 import b64decode
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

from nodes import API, Cluster

EXAMPLES = Path(__file__).parents[3] / "examples"
RETRY_AFTER_S = 1
# Enough for a first compilation on a busy machine.
CLIENT_S_MAX = 300


class Busy(BaseHTTPRequestHandler):
    """Answers as a node does that cannot serve now, or cannot tell whether it has."""

    def do_PUT(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        self.server.refused_at.append(time.monotonic())
        self.send_response(503 if len(self.server.refused_at) == 1 else 500)
        self.send_header("Retry-After", str(RETRY_AFTER_S))
        self.end_headers()

    def log_message(self, *_):
        pass


class Proxy(BaseHTTPRequestHandler):
    """Passes a node's refusal of the first POST on. Then its node dies after each, as Envoy or a closed connection tells."""

    def do_PUT(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.answer(200, b"")

    do_GET = do_DELETE = do_PUT

    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        self.server.posts.append(self.path.rsplit("/")[-1])
        if len(self.server.posts) == 1:
            self.answer(503, b'{"code":"UNAVAILABLE","error":"too few owners"}')
        elif self.path.endswith("put"):
            self.answer(503, b"upstream connect error or disconnect/reset before headers")

    def answer(self, status, body):
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("Connection", "close")
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


def values_of(batch):
    """The answer to a batch, as the clients print it that take it apart."""
    for result in json.loads(batch)["results"]:
        value = b64decode(result["value"]).decode() if result["found"] else "missing"
        yield f"batch: {result['key']} {value}"


class Clients(unittest.TestCase):
    def use(self, *command):
        self.use_a_node(command)
        self.use_a_proxy(command)

    def use_a_proxy(self, command):
        with HTTPServer(("127.0.0.1", 0), Proxy) as proxy:
            proxy.posts = []
            threading.Thread(target=proxy.serve_forever, daemon=True).start()
            address = f"http://127.0.0.1:{proxy.server_port}"
            subprocess.run([*command, address], cwd=EXAMPLES, capture_output=True, timeout=CLIENT_S_MAX)
            proxy.shutdown()
        self.assertEqual(proxy.posts, ["put", "put", "get"])

    def use_a_node(self, command):
        with (
            tempfile.TemporaryDirectory() as work,
            HTTPServer(("127.0.0.1", 0), Busy) as busy,
            Cluster(os.environ["NODE"], work, [1]) as cluster,
        ):
            busy.refused_at = []
            threading.Thread(target=busy.serve_forever, daemon=True).start()
            gone = cluster.address(2, API)
            addresses = [gone, *[f"127.0.0.1:{busy.server_port}"] * 2, cluster.address(1, API)]
            client = subprocess.run(
                [*command, *(f"http://{address}" for address in addresses)],
                cwd=EXAMPLES, capture_output=True, text=True, timeout=CLIENT_S_MAX,
            )
            ended_at = time.monotonic()
            busy.shutdown()
        self.assertEqual(client.returncode, 0, client.stderr)

        *printed, refused = client.stdout.splitlines()
        if len(printed) == 3:
            printed[2:] = values_of(printed[2].removeprefix("batch: "))
        self.assertEqual(
            printed, ["stored: 200 Ada", "deleted: 404", "batch: a 1", "batch: b 2", "batch: c missing"]
        )
        self.assertTrue(refused.startswith("refused: 400 "), refused)
        self.assertEqual(json.loads(refused.removeprefix("refused: 400 "))["code"], "BAD_REQUEST")

        # Asked once at each of its addresses, and then left alone for as long as it said.
        _, refused_at = busy.refused_at
        self.assertGreaterEqual(ended_at - refused_at, RETRY_AFTER_S)

    def test_go(self):
        self.use("go", "run", "client.go")

    def test_java(self):
        self.use("java", "Client.java")

    def test_javascript(self):
        self.use("node", "client.mjs")

    def test_python(self):
        self.use("python3", "client.py")

    def test_rust(self):
        self.use(os.environ["RUST_CLIENT"])
