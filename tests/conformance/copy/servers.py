"""Real Redis or Valkey servers to copy from."""

import contextlib
import json
import os
import signal
import subprocess
import tempfile

import protocols
from common import NODE, Check, url
from nodes import claim_network, redis_server, until

PORT, TLS_PORT = 16379, 16380


class Redis(protocols.Redis):
    """Returns bytes, lists and None, and raises errors."""

    def __init__(self, host, port=PORT):
        super().__init__(f"{host}:{port}")
        self.host = host

    def shown(self, reply):
        if reply.kind == "-":
            raise RuntimeError(reply.contents.decode())
        return reply.plain(lambda leaf: leaf.contents)


class WithRedis(Check):
    NODES = 1

    def setUp(self):
        super().setUp()
        self.network, claim = claim_network()
        self.addCleanup(claim.close)
        self.nodes = self.cluster(self.NODES)
        self.ours = self.client(self.nodes)
        self.source = f"redis://{self.network}.1:{PORT}"

    def server(self, *options, number=1):
        host = f"{self.network}.{number}"
        server = redis_server(os.environ["SERVER"], f"{host}:{PORT}", tempfile.mkdtemp(dir=self.work), *options)
        process, redis = self.enterContext(server), self.enterContext(Redis(host))
        redis.process = process
        return redis

    def user(self, servers, *rights):
        """The source's URL for a new user with these rights."""
        for server in servers:
            server("ACL", "SETUSER", "reader", "reset", "on", ">pw", "~*", *rights)
        return self.source.replace("//", "//reader:pw@")

    def fill(self, server, count):
        server("MSET", *(word for number in range(count) for word in (f"key:{number}", number)))

    def assert_arrived(self, count, prefix=b"key:", namespace="0"):
        self.assertEqual([n for n in range(count) if self.ours.get(prefix + b"%d" % n, namespace) != b"%d" % n], [])

    @contextlib.contextmanager
    def paused_copy(self, source, server, exits=0):
        """Stops a slow copy once it reads values from this server. After the block, what it yields is the summary."""
        arguments, summary = [NODE, "copy", "--json", "--rate", "150", source, url(self.nodes)], {}
        with subprocess.Popen(arguments, env={}, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as copy:
            try:
                until("the copy has begun", lambda: b"cmdstat_get:" in server("INFO", "commandstats"))
                copy.send_signal(signal.SIGSTOP)
                yield summary
            finally:
                copy.send_signal(signal.SIGCONT)
            summary |= json.load(copy.stdout)
        self.assertEqual(copy.returncode, exits, summary)
