"""What surrounds the cluster: an application that uses it, certificates, and a port-forward."""

import contextlib
import http.client
import random
import select
import socket
import socketserver
import subprocess
import threading
from pathlib import Path

from nodes import API, GUARD_S, REDIS
from protocols import Redis, ask_http, exchange

HOT_KEY = "product:1"


def put(cluster, path, value, headers=None):
    assert ask_http(cluster.address(1, API), "PUT", path, value, {"X-Cache-Consistency": "ALL"} | (headers or {})).status == 200


class Shop:
    """Until it is stopped, reads products over Redis from one node and keeps sessions over HTTP on another.
    It stores what it misses, and now and then sends a command that the nodes lack."""

    PRODUCTS, PRODUCT_BYTES = 3000, 6000
    # Products that are read together, and the seconds until the next ones.
    BATCH, PAUSE = 200, 0.1
    # The shares of batches that are followed by an increment, and by a command that the nodes lack.
    COUNTED, REFUSED = 1, 0.5

    def __init__(self, cluster, redis_node, http_node):
        self.redis, self.http = cluster.address(redis_node, REDIS), cluster.address(http_node, API)
        self.ends = threading.Event()
        self.threads = [threading.Thread(target=run, daemon=True) for run in (self.browse, self.log_in)]

    def __enter__(self):
        for thread in self.threads:
            thread.start()
        return self

    def __exit__(self, *_):
        self.ends.set()
        for thread in self.threads:
            thread.join()

    def browse(self):
        chance = random.Random(self.redis.rsplit(".", 1)[1])
        with Redis(self.redis) as redis:
            def send(requests):
                return redis.pipeline([request.split() for request in requests])

            redis("CLIENT", "SETNAME", "shop")
            while not self.ends.wait(self.PAUSE):
                keys = [f"product:{int(self.PRODUCTS ** chance.random())}" for _ in range(self.BATCH)]
                missed = [key for key, reply in zip(keys, send([f"GET {key}" for key in keys]), strict=True)
                          if reply == b"$-1\r\n"]
                counted = ["INCR views:today"] if chance.random() < self.COUNTED else []
                refused = ["XADD orders * id 1"] if chance.random() < self.REFUSED else []
                send([f"SET {key} {'p' * self.PRODUCT_BYTES} EX 600" for key in missed] + counted + refused)

    def log_in(self):
        chance = random.Random(self.http.rsplit(".", 1)[1])
        with contextlib.closing(http.client.HTTPConnection(self.http, timeout=GUARD_S)) as connection:
            while not self.ends.wait(0.01):
                namespace, prefix, size = chance.choice([("sessions", "session", 400), ("search", "query", 3000)])
                path = f"/v1/ns/{namespace}/cache/{prefix}:{int(400 ** chance.random())}"
                if exchange(connection, "GET", path).status == 404:
                    exchange(connection, "PUT", path + "?ttl=10m", b"s" * size)


class SteadyShop(Shop):
    """Reads one product at a time, of more than the nodes have room for, and sends nothing that they refuse."""

    PRODUCTS, PRODUCT_BYTES = 30_000, 4000
    BATCH, PAUSE = 1, 0.001
    COUNTED, REFUSED = 0.02, 0


def tls_settings(work):
    """Settings for TLS on the management port and between nodes, with one certificate for all."""
    folder = Path(work)
    common = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", "2"]
    for arguments in (
        "-subj /CN=authority -keyout ca.key -out ca.pem",
        "-subj /CN=node -keyout node.key -out node.pem -CA ca.pem -CAkey ca.key"
        " -addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:cache.test",
    ):
        subprocess.run(common + arguments.split(), cwd=folder, check=True, capture_output=True)
    files = {"CERT": str(folder / "node.pem"), "KEY": str(folder / "node.key")}
    settings = {f"HYPERCACHE_{port}_TLS_{name}": file for port in ("MGMT", "PEER") for name, file in files.items()}
    return settings | {"HYPERCACHE_PEER_TLS_CA": str(folder / "ca.pem"), "HYPERCACHE_PEER_TLS_SERVER_NAME": "cache.test"}


@contextlib.contextmanager
def port_forward(target):
    """Yields a local address that leads to the target, as `kubectl port-forward` gives one."""
    host, port = target.split(":")

    class Forward(socketserver.BaseRequestHandler):
        def handle(self):
            with contextlib.suppress(OSError), socket.create_connection((host, port)) as far:
                other = {self.request: far, far: self.request}
                while received := (ready := select.select(list(other), [], [])[0][0]).recv(1 << 16):
                    other[ready].sendall(received)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Forward) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"127.0.0.1:{server.server_address[1]}"
        finally:
            server.shutdown()
