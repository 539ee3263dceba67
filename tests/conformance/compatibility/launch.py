"""Starts nodes, and talks to them in each protocol."""

import contextlib
import socket
import subprocess
import tempfile

from nodes import API, MANAGEMENT, MEMCACHED, PEERS, REDIS, Cluster
from protocols import Redis, ask_http, ask_memcached

# A snapshot belongs to a node ID and a host, so the host never varies.
HOST = "127.0.0.1"
PORTS = {"api": API, "mgmt": MANAGEMENT, "peer": PEERS, "redis": REDIS, "memcached": MEMCACHED}


def help_text(binary, *command):
    return subprocess.run([binary, *command, "--help"], capture_output=True, text=True, check=True).stdout


class OnOneHost(Cluster):
    def __init__(self, stack, binary, count, cores=2, **settings):
        super().__init__(binary, stack.enter_context(tempfile.TemporaryDirectory()), [cores] * count, **settings)
        self.stack, self.ports = stack, {}

    def address(self, number, port):
        if (number, port) not in self.ports:
            # Bound but not listening: it reserves the port, and the node can still bind it.
            reserved = self.stack.enter_context(socket.socket())
            reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            reserved.bind((HOST, 0))
            self.ports[number, port] = reserved.getsockname()[1]
        return f"{HOST}:{self.ports[number, port]}"

    def environment(self, number):
        environment = super().environment(number)
        if len(self.cores) == 1:
            del environment["HYPERCACHE_SEEDS"]
        return environment


class Text(Redis):
    def shown(self, reply):
        return reply.plain(lambda leaf: ("-" if leaf.kind == "-" else "") + leaf.contents.decode())


class Node:
    def __init__(self, nodes, number):
        self.process, self.log = nodes.processes[number], nodes.log(number)
        self.listeners = {name: nodes.address(number, port) for name, port in PORTS.items()}
        self.url = f"http://{self.listeners['api']}"

    def http(self, listener, *request):
        response = ask_http(self.listeners[listener], *request)
        return response, response.body

    def redis(self, *words):
        with Text(self.listeners["redis"]) as client:
            return client(*words)

    def memcached(self, request):
        return ask_memcached(self.listeners["memcached"], request)


@contextlib.contextmanager
def cluster(binary, count, **settings):
    """Ready nodes n1, n2, … with every listener."""
    with contextlib.ExitStack() as stack, OnOneHost(stack, binary, count, **settings) as nodes:
        yield [Node(nodes, number) for number in nodes.processes]
