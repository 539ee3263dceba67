"""Real Redis or Valkey servers to copy from and to."""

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


def slot_of(server, key):
    return int(server("CLUSTER", "KEYSLOT", key))


def begin_migration(old, new, keys):
    slot = slot_of(old, keys[0])
    new("CLUSTER", "SETSLOT", slot, "IMPORTING", old("CLUSTER", "MYID"))
    old("CLUSTER", "SETSLOT", slot, "MIGRATING", new("CLUSTER", "MYID"))
    old("MIGRATE", new.host, PORT, "", 0, 60_000, "KEYS", *keys)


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

    def members(self, primaries, others=0, options=lambda _: [], port=PORT):
        """The primaries share the slots."""
        servers = []
        for number in range(1, primaries + others + 1):
            own = ["--cluster-enabled", "yes", "--cluster-announce-ip", f"{self.network}.{number}", *options(number)]
            servers.append(self.server(*own, number=number))
        for number, server in enumerate(servers[:primaries]):
            server("CLUSTER", "ADDSLOTS", *range(number * 16384 // primaries, (number + 1) * 16384 // primaries))
        for number, server in enumerate(servers):
            for other in servers[:number]:
                server("CLUSTER", "MEET", other.host, port)
        for server in servers:
            until("the cluster has formed", lambda server=server: b"cluster_state:ok" in server("CLUSTER", "INFO"))
            for other in servers:
                until("the members have met", lambda a=server, b=other: b("CLUSTER", "MYID") in a("CLUSTER", "NODES"))
        return servers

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
    def paused_copy(self, source, server, exits=0, to=None, begins_with=b"cmdstat_get:"):
        """Stops a slow copy once this server has seen its first command on values. After the block, what it yields is the summary."""
        arguments, summary = [NODE, "copy", "--json", "--rate", "150", source, to or url(self.nodes)], {}
        with subprocess.Popen(arguments, env={}, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as copy:
            try:
                until("the copy has begun", lambda: begins_with in server("INFO", "commandstats"))
                copy.send_signal(signal.SIGSTOP)
                yield summary
            finally:
                copy.send_signal(signal.SIGCONT)
            summary |= json.load(copy.stdout)
        self.assertEqual(copy.returncode, exits, summary)
