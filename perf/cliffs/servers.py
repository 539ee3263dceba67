"""The two sides of a comparison: pods, and a Valkey that keeps as many copies."""

import contextlib
import functools
import re
import tempfile
import time
import urllib.request
from collections.abc import Iterator
from dataclasses import dataclass

from install import SLOTS  # type: ignore[import-not-found]
from network import PREFIX, Network, NetworkedCluster  # type: ignore[import-not-found]
from nodes import GUARD_S, REDIS, Cluster, claim_network, redis_server  # type: ignore[import-not-found]
from protocols import Redis  # type: ignore[import-not-found]

ZONES = "abc"
# The memory is that of pods of 2Gi.
SETTINGS = {"HYPERCACHE_MEMORY_LIMIT": "70% of 2Gi"}
CLUSTER_MODE = {"redis_cluster": True, **SLOTS}
# A core publishes its counters every 100 ms.
PUBLISHED_S = 0.13


@dataclass(frozen=True)
class Servers:
    # Of the servers that take writes.
    addresses: list[str]
    pids: list[int]
    # None for Valkey.
    cluster: Cluster = None

    def non_owner(self, tag: str) -> str:
        """The address of a pod that lacks this hash tag."""
        owners = self.cluster.report(1, f"dist/owners?key=%7B{tag}%7D")["owners"]
        return next(address for number, address in enumerate(self.addresses, 1) if f"n{number}" not in owners)

    def peer_bytes(self) -> float:
        """Of all frames between the pods so far, and of their answers."""
        time.sleep(PUBLISHED_S)
        total = 0.0
        for number in self.cluster.processes:
            with urllib.request.urlopen(f"{self.cluster.page(number)}metrics", timeout=GUARD_S) as page:
                total += sum(map(float, re.findall(rb"(?m)^hypercache_dist_peer_(?:sent|received)_bytes_total\S* (\S+)", page.read())))
        return total


@contextlib.contextmanager
def pods(
    binary: str, count: int, cores: int, network: Network | None = None, offset: int = 0, cluster_mode: bool = True
) -> Iterator[Servers]:
    """They take turns in the zones. In a network they are the hosts after `offset`, and otherwise on the loopback."""
    start = functools.partial(NetworkedCluster, network, offset=offset) if network else Cluster
    with (
        tempfile.TemporaryDirectory() as work,
        start(binary, work, [cores] * count, zones=ZONES, **(CLUSTER_MODE if cluster_mode else {}), **SETTINGS) as cluster,
    ):
        addresses = [cluster.address(number, REDIS) for number in cluster.processes]
        yield Servers(addresses, [process.pid for process in cluster.processes.values()], cluster)


@contextlib.contextmanager
def valkey(network: Network | None = None, replicas: int = 2) -> Iterator[Servers]:
    """A primary and its replicas. In a network they are the hosts from 1 on."""
    prefix, claim = (PREFIX, contextlib.nullcontext()) if network else claim_network()
    primary = f"{prefix}.1:{REDIS}"
    with claim, contextlib.ExitStack() as stack:
        pids = []
        for number in range(1, replicas + 2):
            work = stack.enter_context(tempfile.TemporaryDirectory())
            role = ["--repl-diskless-sync-delay", "0"] if number == 1 else ["--replicaof", *primary.split(":")]
            with network.at(number) if network else contextlib.nullcontext():
                server = redis_server("valkey-server", f"{prefix}.{number}:{REDIS}", work, *role)
                pids.append(stack.enter_context(server).pid)
        with Redis(primary) as client:
            if client.pipeline([["FLUSHALL"], ["WAIT", replicas, GUARD_S * 1000]])[1] != b":%d\r\n" % replicas:
                raise SystemExit("Valkey's replicas did not connect")
        yield Servers([primary], pids)
