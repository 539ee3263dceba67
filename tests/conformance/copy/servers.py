"""Real Redis or Valkey servers to copy from."""

import contextlib
import json
import os
import signal
import socket
import subprocess
import tempfile

from common import NODE, Check, until, url
from nodes import GUARD_S, claim_network, dies_with_us

PORT, TLS_PORT = 16379, 16380


class Redis:
    """Just enough of a client."""

    def __init__(self, host, port=PORT):
        self.host = host
        with socket.create_connection((host, port), GUARD_S) as connection:
            self.stream = connection.makefile("rwb")

    def __call__(self, *words):
        words = [word if isinstance(word, bytes) else str(word).encode() for word in words]
        self.stream.write(b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in words))
        self.stream.flush()
        return self.reply()

    def reply(self):
        line = self.stream.readline()
        kind, rest = line[:1], line[1:-2]
        if kind == b"-":
            raise RuntimeError(rest.decode())
        if kind == b"*":
            return [self.reply() for _ in range(int(rest))]
        if kind == b"$":
            return self.stream.read(int(rest) + 2)[:-2] if rest != b"-1" else None
        return rest


def listens(host):
    with socket.socket() as probe:
        return probe.connect_ex((host, PORT)) == 0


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
        process = subprocess.Popen(
            [os.environ["SERVER"], "--bind", host, "--port", str(PORT), "--save", "", "--protected-mode", "no", *options],
            cwd=tempfile.mkdtemp(dir=self.work),
            stdout=subprocess.DEVNULL,
            preexec_fn=dies_with_us,
        )
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        until("the server listens", lambda: listens(host))
        redis = Redis(host)
        redis.process = process
        self.addCleanup(redis.stream.close)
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
