"""Starts nodes of any release, and talks to them in each protocol."""

import contextlib
import http.client
import json
import re
import socket
import subprocess
import tempfile
import time
from pathlib import Path

from nodes import GUARD_S, dies_with_us

# A snapshot belongs to a node ID and a host, so the host never varies.
HOST = "127.0.0.1"


def help_text(binary, *command):
    return subprocess.run([binary, *command, "--help"], capture_output=True, text=True, check=True).stdout


def until(what, holds):
    deadline = time.monotonic() + GUARD_S
    while not (result := holds()):
        if time.monotonic() > deadline:
            raise AssertionError(f"timed out waiting for {what}")
        time.sleep(0.02)
    return result


class Node:
    def __init__(self, binary, environment, log):
        self.log = log
        self.listeners = {}
        with log.open("wb") as file:
            self.process = subprocess.Popen([binary], env=environment, stderr=file, preexec_fn=dies_with_us)

    def await_ready(self):
        def serving():
            text = self.log.read_text()
            assert self.process.poll() is None, text
            return re.search(r'^(.*"message":"serving".*)\n', text, re.MULTILINE)

        self.listeners = json.loads(until("the node to serve", serving)[1])
        until("the node to be ready", lambda: self.http("mgmt", "GET", "/health")[0].status == 200)

    @property
    def url(self):
        return f"http://{self.listeners['api']}"

    def http(self, listener, method, target, body=None, headers=None):
        """The response and its body. The body of an event stream is left unread."""
        with contextlib.closing(http.client.HTTPConnection(self.listeners[listener], timeout=GUARD_S)) as connection:
            connection.request(method, target, body, headers or {})
            response = connection.getresponse()
            is_stream = response.getheader("Content-Type", "").startswith("text/event-stream")
            return response, b"" if is_stream else response.read()

    @contextlib.contextmanager
    def stream(self, listener):
        host, port = self.listeners[listener].rsplit(":", 1)
        with socket.create_connection((host, port), GUARD_S) as connection, connection.makefile("rwb") as stream:
            yield stream

    def redis(self, *words):
        with self.stream("redis") as stream:
            parts = [f"*{len(words)}"] + [f"${len(word.encode())}\r\n{word}" for word in words]
            stream.write("\r\n".join([*parts, ""]).encode())
            stream.flush()
            return redis_reply(stream)

    def memcached(self, request):
        """The lines that answer a request. A no-op behind it marks their end."""
        with self.stream("memcached") as stream:
            stream.write(f"{request}\r\nmn\r\n".encode())
            stream.flush()
            lines = []
            while (line := stream.readline()) not in (b"MN\r\n", b""):
                lines.append(line.decode().rstrip())
            return lines


def redis_reply(stream):
    line = stream.readline().decode().rstrip()
    kind, rest = line[0], line[1:]
    if kind in "$*" and rest == "-1":
        return None
    if kind == "$":
        return stream.read(int(rest) + 2)[:-2].decode()
    if kind == "*":
        return [redis_reply(stream) for _ in range(int(rest))]
    return line if kind == "-" else rest


@contextlib.contextmanager
def cluster(binary, count, **settings):
    """Ready nodes n1, n2, … with every listener that the release has."""
    known = help_text(binary)
    with contextlib.ExitStack() as stack:
        work = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        peers = {}
        for number in range(1, count + 1):
            # Bound but not listening: it reserves the port, and the node can still bind it.
            reserved = stack.enter_context(socket.socket())
            reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            reserved.bind((HOST, 0))
            peers[f"n{number}"] = f"{HOST}:{reserved.getsockname()[1]}"
        listeners = (f"HYPERCACHE_{it}_ADDR" for it in ("API", "MGMT", "REDIS", "MEMCACHED"))
        common = {name: f"{HOST}:0" for name in listeners if name in known} | {
            "HYPERCACHE_CORES": "2",
            "HYPERCACHE_MEMORY_LIMIT": "64MiB",
            "HYPERCACHE_PEER_TIMEOUT": "30s",
            "HYPERCACHE_JOIN_TIMEOUT": "1m",
            "HYPERCACHE_SEEDS": ",".join(f"{name}@{peer}" for name, peer in peers.items()) if count > 1 else "",
        }
        nodes = []
        for name, peer in peers.items():
            own = {"HYPERCACHE_NODE_ID": name, "HYPERCACHE_DIST_ADDR": peer}
            nodes.append(Node(binary, common | own | settings, work / name))
            stack.callback(nodes[-1].process.wait)
            stack.callback(nodes[-1].process.kill)
        for node in nodes:
            node.await_ready()
        yield nodes
