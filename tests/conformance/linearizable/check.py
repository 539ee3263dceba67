"""Conditional writes on real nodes that crash, hang, restart and are cut off, checked by porcupine.

    NODE=… PLANTED=… KEPT=… LASTS=… python3 -m unittest check

PLANTED is a node like NODE, but built with the feature `mutations`. KEPT is the directory of the built clients,
`linearizable`, `collections` and `locks`; wrong histories are written there. Clients work for LASTS seconds,
and on hash tags or without faults for a quarter of that.
It needs a network namespace of its own, in which it sets packet filters.
"""

import contextlib
import itertools
import math
import os
import re
import select
import signal
import subprocess
import tempfile
import time
import unittest
from pathlib import Path

import install
from nodes import API, GUARD_S, PEERS, REDIS, Cluster, dies_with_us, running, until

NODE, KEPT, LASTS = os.environ["NODE"], Path(os.environ["KEPT"]), os.environ["LASTS"]
TAGS_LAST = str(math.ceil(int(LASTS) / 4))
# One hash is above the value limit.
LARGE = {"port": REDIS, "HYPERCACHE_COLLECTION_LIMIT": "8MiB", "HYPERCACHE_MEMORY_LIMIT": "256MiB"}
SLOTS = install.SLOTS | {"port": REDIS}
# So small that one burst of writes evicts keys that are in use.
FULL = {"HYPERCACHE_MEMORY_LIMIT": "16MiB", "HYPERCACHE_CAPACITY": "100", "HYPERCACHE_EVICTION": "lru"}
# How long nodes hang or are cut off: less than it takes the others to find them dead, and more.
ABSENCES_S = itertools.cycle((1, 4))
# Each node runs in a group of its own, by which the packet filter knows what it sends.
GROUPS = 50_000


def crash(cluster, node):
    cluster.kill(node)
    cluster.start(node)


def restart(cluster, node):
    cluster.processes[node].terminate()
    cluster.processes[node].wait(GUARD_S)
    cluster.start(node)


def hang(cluster, node):
    cluster.processes[node].send_signal(signal.SIGSTOP)
    time.sleep(next(ABSENCES_S))
    cluster.processes[node].send_signal(signal.SIGCONT)


@contextlib.contextmanager
def dropping(*packets, table="cut", hook="output"):
    """Drops the packets that match any of these expressions of nftables."""
    rules = "".join(f"{packet} drop; " for packet in packets)
    chain = f"chain {hook} {{ type filter hook {hook} priority 0; {rules} }}"
    subprocess.run(["nft", f"table ip {table} {{ {chain}; }}"], check=True)
    try:
        yield
    finally:
        subprocess.run(["nft", f"delete table ip {table}"], check=True)


@contextlib.contextmanager
def bad_network():
    """Loses one in 100 packets between nodes, and has all packets queue for milliseconds. Many kernels lack netem."""
    subprocess.run("ip link set lo mtu 1500".split(), check=True)
    subprocess.run("tc qdisc add dev lo root tbf rate 6mbit burst 1600 latency 200ms".split(), check=True)
    # On output, the sender would learn of the loss at once.
    lost = (f"tcp {end} {PEERS} numgen random mod 100 == 0" for end in ("sport", "dport"))
    try:
        with dropping(*lost, table="loss", hook="input"):
            yield
    finally:
        subprocess.run("tc qdisc del dev lo root".split(), check=True)
        subprocess.run("ip link set lo mtu 65536".split(), check=True)


def partition(cluster, side):
    """Cuts these nodes off from the others. Clients reach both sides."""
    links = [pair for pair in itertools.permutations(cluster.processes, 2) if (pair[0] in side) != (pair[1] in side)]
    with dropping(*(f"skgid {GROUPS + one} ip daddr {cluster.network}.{other} tcp dport {PEERS}" for one, other in links)):
        time.sleep(next(ABSENCES_S))


def isolate(cluster, node):
    partition(cluster, {node})


def split(cluster, node):
    partition(cluster, {node, 1 + node % len(cluster.cores)})


FAULTS = (crash, hang, isolate, restart, split)


def run_clients(name, clients, faults):
    """Runs clients, and the next fault of an iterator until they close their output. The end of their input then tells
    them that the faults are over. Returns their exit code and what they said."""
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    with subprocess.Popen(clients, **pipes, text=True, preexec_fn=dies_with_us) as process:
        count = sum(1 for _ in itertools.takewhile(lambda _: not select.select([process.stdout], [], [], 0)[0], faults))
        _, said = process.communicate()
    print(f"{name}: {count} faults; {said}", flush=True)
    return process.returncode, said


def one_by_one(cluster, faults):
    for turn, fault in enumerate(itertools.cycle(faults)):
        # Each pass begins one node further, so that every fault reaches every node.
        number = 1 + sum(divmod(turn, len(faults))) % len(cluster.cores)
        fault(cluster, number)
        # One at a time: a majority of the owners keeps its data.
        cluster.await_ready(number)
        yield


class LinearizableTest(unittest.TestCase):
    def use(self, node, clients, faults=(), port=API, **settings):
        settings = install.OPTIONS | settings | {"HYPERCACHE_PEER_TIMEOUT": "1s", "HYPERCACHE_HEARTBEAT": "200ms"}
        with (
            tempfile.TemporaryDirectory() as directory,
            Cluster(node, directory, [1] * install.NODES, groups=GROUPS, **settings) as cluster,
        ):
            addresses = [cluster.address(number, port) for number in cluster.processes]
            return run_clients(self.id(), [*clients, *addresses], one_by_one(cluster, faults))

    def test_there_is_an_order_while_nodes_fail(self):
        status, said = self.use(NODE, [KEPT / "linearizable", LASTS, KEPT], FAULTS)
        self.assertEqual(status, 0, said)

    def test_delay_and_loss_keep_the_order(self):
        with bad_network():
            status, said = self.use(NODE, [KEPT / "linearizable", LASTS, KEPT], FAULTS)
        self.assertEqual(status, 0, said)

    def test_healthy_nodes_make_each_write_once(self):
        status, said = self.use(NODE, [KEPT / "linearizable", "-healthy", TAGS_LAST, KEPT])
        self.assertEqual(status, 0, said)

    def test_a_planted_repetition_is_found(self):
        for fault in "RestampBlindly", "IgnoreBases":
            clients = [KEPT / "linearizable", "-healthy", str(GUARD_S), KEPT]
            status, said = self.use(os.environ["PLANTED"], clients, PLANTED_FAULT=fault)
            self.assertEqual(status, 1, said)
            self.assertIn("no order explains", said)

    def test_collections_have_an_order_while_nodes_fail(self):
        status, said = self.use(NODE, [KEPT / "collections", "small,large", LASTS, KEPT], FAULTS, **LARGE)
        self.assertEqual(status, 0, said)

    def test_transactions_on_a_hash_tag_have_an_order_while_nodes_fail(self):
        status, said = self.use(NODE, [KEPT / "collections", "tags", TAGS_LAST, KEPT], FAULTS, **SLOTS)
        self.assertEqual(status, 0, said)

    def test_transactions_on_any_keys_have_an_order_while_nodes_fail(self):
        """Under hash placement, the keys of a tag have different owners."""
        status, said = self.use(NODE, [KEPT / "collections", "tags", TAGS_LAST, KEPT], FAULTS, port=REDIS)
        self.assertEqual(status, 0, said)

    def test_full_nodes_never_mix_old_and_new_keys_of_a_hash_tag(self):
        status, said = self.use(NODE, [KEPT / "collections", "-evicts", "tags", TAGS_LAST, KEPT], FAULTS, **SLOTS, **FULL)
        self.assertEqual(status, 0, said)

    def test_a_planted_fault_is_found_in_collections(self):
        clients = [KEPT / "collections", "small", str(GUARD_S), KEPT]
        status, said = self.use(os.environ["PLANTED"], clients, port=REDIS, PLANTED_FAULT="ForgetPromises")
        self.assertEqual(status, 1, said)
        self.assertIn("ended as Illegal", said)

    def test_a_lock_has_one_holder_and_growing_tokens(self):
        status, said = self.use(NODE, [KEPT / "locks", "http", LASTS], FAULTS)
        self.assertEqual(status, 0, said)

    def test_a_planted_fault_is_found(self):
        clients = [KEPT / "linearizable", str(GUARD_S), KEPT]
        status, said = self.use(os.environ["PLANTED"], clients, PLANTED_FAULT="ForgetPromises")
        self.assertEqual(status, 1, said)
        self.assertIn("FAILED:", said)


class RedisTest(unittest.TestCase):
    """The same locks on redis-server with a replica: a comparison, and the proof that the test of locks can fail."""

    def start(self, port, *options):
        directory = self.enterContext(tempfile.TemporaryDirectory())
        command = ["redis-server", "--port", str(port), "--dir", directory, "--save", "", "--repl-diskless-sync-delay", "0"]
        return self.enterContext(running([*command, *options], stdout=subprocess.DEVNULL))

    def ask(self, port, *command):
        return subprocess.run(["redis-cli", "-p", str(port), *command], capture_output=True, text=True).stdout

    def fail_overs(self, port, replica_port):
        """The primary is cut off from its replica for a second, and dies. The replica is promoted, as by Sentinel."""
        primary = self.start(port)
        while True:
            replica = self.start(replica_port, "--replicaof", "127.0.0.1", str(port))
            until("the replica catches up", lambda at=replica_port: "master_link_status:up" in self.ask(at, "info", "replication"))
            link = re.search(r" addr=\S+:(\d+)", self.ask(port, "client", "list", "type", "replica"))[1]
            with dropping(f"tcp dport {link}"):
                time.sleep(1)
                primary.kill()
                primary.wait()
                self.ask(replica_port, "replicaof", "no", "one")
            primary, port, replica_port = replica, replica_port, port
            yield

    def test_a_fail_over_of_redis_loses_locks(self):
        ports = (REDIS, REDIS + 1)
        clients = [KEPT / "locks", "redis", "20", *(f"127.0.0.1:{port}" for port in ports)]
        _, said = run_clients(self.id(), clients, self.fail_overs(*ports))
        self.assertIn("FAILED:", said)
