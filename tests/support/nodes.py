"""Real nodes to look at: clusters on loopback addresses of their own, killed when done with."""

import collections
import contextlib
import ctypes
import http.client
import json
import os
import signal
import socket
import subprocess
import time
import urllib.request
from pathlib import Path

API, MANAGEMENT, PEERS, REDIS = 18080, 18081, 17946, 16379
# How long tests wait for what should come at once: on a machine that is slow and busy, too.
GUARD_S = 120
MEMCACHED = 21211
# The seed of cluster clients. The cores listen on the ports after it.
REDIS_CLUSTER = 17000
PR_SET_PDEATHSIG = 1
LIBC = ctypes.CDLL(None)

# Members are found dead as by default, in about six seconds, and no peer is taken for slow: a
# browser or a Prometheus may have all processors for a while.
SETTINGS = {
    "HYPERCACHE_PEER_TIMEOUT": "30s",
    "HYPERCACHE_JOIN_TIMEOUT": "1m",
    "HYPERCACHE_MEMORY_LIMIT": "64MiB",
    # What containers get.
    "HYPERCACHE_IO_DRIVER": os.environ.get("HC_IO_DRIVER", "epoll"),
}
# For suites that run under both placements.
if "HC_PLACEMENT" in os.environ:
    SETTINGS["HYPERCACHE_PLACEMENT"] = os.environ["HC_PLACEMENT"]


def dies_with_us():
    """Has the kernel end a child when this process is gone, however it goes."""
    LIBC.prctl(PR_SET_PDEATHSIG, signal.SIGKILL)


@contextlib.contextmanager
def running(command, **options):
    """A process that is killed at the end of the block."""
    with subprocess.Popen(command, preexec_fn=dies_with_us, **options) as process:
        try:
            yield process
        finally:
            process.kill()


def listens(address):
    host, port = address.split(":")
    with socket.socket() as probe:
        return probe.connect_ex((host, int(port))) == 0


@contextlib.contextmanager
def redis_server(program, address, work, *options):
    """Redis or Valkey, once it listens."""
    host, port = address.split(":")
    command = [program, "--bind", host, "--port", port, "--save", "", "--protected-mode", "no", *options]
    with running(command, cwd=work, stdout=subprocess.DEVNULL) as process:
        until(f"{program} listens", lambda: listens(address))
        yield process


def claim_network():
    """The first three bytes of addresses that nobody else has, and the claim: a listener on the
    last of them, as the Rust tests and the measuring tools claim theirs."""
    for step in range(60_000):
        number = os.getpid() * 7 + step
        network = f"127.{1 + (number >> 8) % 250}.{number % 256}"
        claim = socket.socket()
        try:
            claim.bind((f"{network}.254", 7000))
            claim.listen()
            return network, claim
        except OSError:
            claim.close()
    raise OSError("no loopback addresses are free")


class Cluster:
    """Nodes `n1`, `n2`, …, each with as many cores as `cores` says. With `groups`, node n has the group id groups + n.
    With `redis_cluster`, they open the port for Redis Cluster clients. They take turns in `zones`, a letter for each.
    With `seeds`, only so many of the first nodes are seeds."""

    def __init__(self, binary, work, cores, groups=None, redis_cluster=False, zones="", seeds=None, **settings):
        self.binary, self.work, self.cores, self.groups = binary, work, cores, groups
        self.redis_cluster, self.zone_letters, self.seeds, self.settings = redis_cluster, zones, seeds, settings
        self.network, self.claim = claim_network()
        self.processes = {}

    def __enter__(self):
        try:
            for number in range(1, len(self.cores) + 1):
                self.start(number)
            for number in self.processes:
                self.await_ready(number)
            if self.zone_letters:
                until("each zone has one copy", lambda: all(map(self.has_settled_in_zones, self.processes)), pause_s=0.2)
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_):
        for number in list(self.processes):
            self.kill(number)
        self.claim.close()

    def address(self, number, port):
        return f"{self.network}.{number}:{port}"

    def page(self, number=1):
        return f"http://{self.address(number, MANAGEMENT)}/"

    def zone(self, number):
        return self.zone_letters[number % len(self.zone_letters)]

    def report(self, number, path):
        token = self.settings.get("HYPERCACHE_AUTH_TOKEN")
        request = urllib.request.Request(self.page(number) + path, headers={"Authorization": f"Bearer {token}"} if token else {})
        with urllib.request.urlopen(request, timeout=GUARD_S) as response:
            return json.load(response)

    def has_settled_in_zones(self, number):
        """A new cluster is ready before its partitions have moved to their zones, which takes several waves."""
        partitions, copies = self.report(number, "cluster/partitions"), collections.Counter()
        for member, owned in zip(partitions["members"], partitions["owned"], strict=True):
            copies[self.zone(int(member.removeprefix("n")))] += owned["primary"] + owned["replica"]
        return set(copies.values()) == {partitions["count"]} and self.report(number, "cluster/rebalance")["stage"] == "settled"

    def environment(self, number):
        seeds = (f"n{seed}@{self.address(seed, PEERS)}" for seed in range(1, (self.seeds or len(self.cores)) + 1))
        environment = SETTINGS | self.settings | {
            "HYPERCACHE_NODE_ID": f"n{number}",
            "HYPERCACHE_MEMCACHED_ADDR": self.address(number, MEMCACHED),
            "HYPERCACHE_CORES": str(self.cores[number - 1]),
            "HYPERCACHE_API_ADDR": self.address(number, API),
            "HYPERCACHE_MGMT_ADDR": self.address(number, MANAGEMENT),
            "HYPERCACHE_DIST_ADDR": self.address(number, PEERS),
            "HYPERCACHE_REDIS_ADDR": self.address(number, REDIS),
            "HYPERCACHE_SEEDS": ",".join(seeds),
        }
        if self.redis_cluster:
            environment["HYPERCACHE_REDIS_CLUSTER_ADDR"] = self.address(number, REDIS_CLUSTER)
        if self.zone_letters:
            environment["HYPERCACHE_ZONE"] = self.zone(number)
        return environment

    def start(self, number):
        with open(self.log(number), "ab") as log:
            self.processes[number] = subprocess.Popen(
                [self.binary],
                env=self.environment(number),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                group=self.groups and self.groups + number,
                preexec_fn=dies_with_us,
            )

    def add(self, cores):
        """Starts one more node, and waits until it is ready."""
        self.cores = [*self.cores, cores]
        self.start(len(self.cores))
        self.await_ready(len(self.cores))

    def log(self, number):
        return Path(self.work) / f"{self.network}-n{number}.log"

    def kill(self, number):
        """Ends a node as a crash would."""
        process = self.processes.pop(number)
        process.kill()
        process.wait()

    def replace(self, number, binary):
        """Restarts a node with another binary, as an upgrade does."""
        self.processes[number].terminate()
        self.processes[number].wait(GUARD_S)
        self.binary = binary
        self.start(number)
        self.await_ready(number)

    def await_ready(self, number):
        deadline = time.monotonic() + GUARD_S
        while time.monotonic() < deadline:
            if self.processes[number].poll() is not None:
                break
            connection = http.client.HTTPConnection(self.address(number, MANAGEMENT), timeout=5)
            try:
                connection.request("GET", "/health")
                if connection.getresponse().status == 200:
                    return
            except OSError:
                pass
            finally:
                connection.close()
            time.sleep(0.05)
        raise AssertionError(f"n{number} did not become ready: {self.log(number).read_text()[-2000:]}")


def until(what, holds, pause_s=0.02):
    """Asks until the answer is true, and returns it."""
    deadline = time.monotonic() + GUARD_S
    while not (answer := holds()):
        assert time.monotonic() < deadline, f"in vain: {what}"
        time.sleep(pause_s)
    return answer


def until_known(ask, unsure):
    """What `ask` answers once it is no `unsure` error any more: while a node is gone that nobody knows of, too few owners of
    a key may answer to tell what it holds. That is no miss."""
    deadline = time.monotonic() + GUARD_S
    while True:
        try:
            return ask()
        except unsure as error:
            if "owners" not in str(error) or time.monotonic() > deadline:
                raise
