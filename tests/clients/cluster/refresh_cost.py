"""What one refresh of the topology costs each client: its CPU time, and the bytes that the servers send.

Each figure is the median of rounds that visit all clusters in turn. Ratios are to Valkey with replicas.
"""

import ctypes
import os
import statistics
import subprocess
import tempfile
import time
from contextlib import ExitStack

import redis
from drivers import NAMES, Driver
from nodes import LIBC, REDIS, REDIS_CLUSTER, Cluster, claim_network, redis_server, until

ROUNDS = 5
PRIMARIES = 12
# Nodes and cores. Five of eight have the most shards that are announced by default.
SHAPES = [(12, 8), (5, 8), (5, 2)]


def connect(address):
    return redis.Redis.from_url(f"redis://{address}", protocol=2, socket_timeout=60)


def valkey(stack, work, replicas, primaries=PRIMARIES, node_timeout_ms=60_000):
    """Starts a Valkey Cluster. Returns its seed and connections to its servers."""
    network, claim = claim_network()
    stack.enter_context(claim)
    addresses = [f"{network}.{number + 1}:{REDIS}" for number in range(primaries * (1 + replicas))]
    for address in addresses:
        host = address.split(":")[0]
        options = (
            f"--bind-source-addr {host} --cluster-enabled yes --cluster-node-timeout {node_timeout_ms}"
            f" --cluster-config-file {host}.conf --dbfilename {host}.rdb --repl-diskless-sync-delay 0"
        )
        stack.enter_context(redis_server("valkey-server", address, work, *options.split()))
    servers = [stack.enter_context(connect(address)) for address in addresses]
    create = ["valkey-cli", "--cluster", "create", *addresses, "--cluster-replicas", str(replicas), "--cluster-yes"]
    subprocess.run(create, check=True, stdout=subprocess.DEVNULL)
    # A replica is announced once it has replicated something.
    for server in servers[:primaries]:
        server.flushall()
    for server in servers:
        until("Valkey announces all its servers", lambda server=server: len(announced(server)) == len(servers))
    return addresses[0], servers


def announced(server):
    return {tuple(node[:2]) for entry in server.execute_command("CLUSTER", "SLOTS") for node in entry[2:]}


def hypercache(stack, work, nodes, cores):
    # With a slow heartbeat, no node leaves the map because the machine is busy.
    settings = {"HYPERCACHE_PLACEMENT": "slots", "HYPERCACHE_MEMORY_LIMIT": "256MiB", "HYPERCACHE_HEARTBEAT": "4s"}
    cluster = stack.enter_context(Cluster(os.environ["NODE"], work, [cores] * nodes, redis_cluster=True, **settings))
    for number in cluster.processes:
        with connect(cluster.address(number, REDIS_CLUSTER)) as seed:
            until("all nodes are announced", lambda: len({host for host, _ in announced(seed)}) == nodes)
    servers = [stack.enter_context(connect(cluster.address(number, REDIS))) for number in cluster.processes]
    return cluster.address(1, REDIS_CLUSTER), servers


def cpu_s(driver):
    clock = ctypes.c_int()
    assert LIBC.clock_getcpuclockid(driver.process.pid, ctypes.byref(clock)) == 0
    return time.clock_gettime(clock.value)


def sent(servers):
    return sum(server.info("stats")["total_net_output_bytes"] for server in servers)


def measure(driver, servers, refreshes):
    """Milliseconds and kilobytes for each refresh."""
    first, before, began = sent(servers), sent(servers), cpu_s(driver)
    for _ in range(refreshes):
        driver("refresh")
    spent = cpu_s(driver) - began
    # The replies to our own question count too.
    return spent * 1000 / refreshes, (sent(servers) - before - (before - first)) / 1000 / refreshes


def main():
    with ExitStack() as stack:
        work = stack.enter_context(tempfile.TemporaryDirectory())
        clusters = {f"Valkey {PRIMARIES}x{1 + replicas}": valkey(stack, work, replicas) for replicas in (2, 0)}
        clusters |= {f"{nodes} nodes of {cores} cores": hypercache(stack, work, nodes, cores) for nodes, cores in SHAPES}
        print("| ms; kB (ratios) |", " | ".join(clusters), "|\n" + "|---" * (1 + len(clusters)) + "|")
        for name in NAMES:
            # glide refreshes only by its timer.
            refreshes, refresh_s = (3, 1) if name == "glide" else (5, 0)
            with ExitStack() as running:
                drivers = [
                    (running.enter_context(Driver(name, seed, refresh_s=refresh_s)), servers)
                    for seed, servers in clusters.values()
                ]
                # The first round opens connections and warms compilers up.
                _, *rounds = ([measure(*pair, refreshes) for pair in drivers] for _ in range(1 + ROUNDS))
            medians = [list(map(statistics.median, zip(*costs, strict=True))) for costs in zip(*rounds, strict=True)]
            base_ms, base_kb = medians[0]
            cells = (f"{ms:.1f}; {kb:.0f} ({ms / base_ms:.2f}; {kb / base_kb:.2f})" for ms, kb in medians)
            print(f"| {name} |", " | ".join(cells), "|", flush=True)


if __name__ == "__main__":
    main()
