"""The two sides of a comparison: pods of the recommended install, and a Valkey that keeps as many copies."""

import contextlib
import functools
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass

from install import RECOMMENDED  # type: ignore[import-not-found]
from network import PREFIX, Network, NetworkedCluster  # type: ignore[import-not-found]
from nodes import GUARD_S, REDIS, Cluster, claim_network, redis_server  # type: ignore[import-not-found]
from protocols import Redis  # type: ignore[import-not-found]

ZONES = "abc"
# What the chart sets for pods of 2Gi.
LIMITS = {"HYPERCACHE_MEMORY_LIMIT": "1433MiB", "HYPERCACHE_COLLECTION_LIMIT": "32MiB", "HYPERCACHE_BODY_LIMIT": "64MiB"}


@dataclass(frozen=True)
class Servers:
    # Of the servers that take writes.
    addresses: list[str]
    pids: list[int]


@contextlib.contextmanager
def pods(binary: str, count: int, cores: int, network: Network | None = None, offset: int = 0) -> Iterator[Servers]:
    """They take turns in the zones. In a network they are the hosts after `offset`, and otherwise on the loopback."""
    start = functools.partial(NetworkedCluster, network, offset=offset) if network else Cluster
    with (
        tempfile.TemporaryDirectory() as work,
        start(binary, work, [cores] * count, zones=ZONES, redis_cluster=True, **RECOMMENDED, **LIMITS) as cluster,
    ):
        addresses = [cluster.address(number, REDIS) for number in cluster.processes]
        yield Servers(addresses, [process.pid for process in cluster.processes.values()])


@contextlib.contextmanager
def valkey(network: Network | None = None) -> Iterator[Servers]:
    """A primary and two replicas. In a network they are the hosts 1 to 3."""
    prefix, claim = (PREFIX, contextlib.nullcontext()) if network else claim_network()
    primary = f"{prefix}.1:{REDIS}"
    with claim, contextlib.ExitStack() as stack:
        pids = []
        for number in (1, 2, 3):
            work = stack.enter_context(tempfile.TemporaryDirectory())
            role = ["--repl-diskless-sync-delay", "0"] if number == 1 else ["--replicaof", *primary.split(":")]
            with network.at(number) if network else contextlib.nullcontext():
                server = redis_server("valkey-server", f"{prefix}.{number}:{REDIS}", work, *role)
                pids.append(stack.enter_context(server).pid)
        with Redis(primary) as client:
            if client.pipeline([["FLUSHALL"], ["WAIT", 2, GUARD_S * 1000]])[1] != b":2\r\n":
                raise SystemExit("Valkey's replicas did not connect")
        yield Servers([primary], pids)
