"""Counts the instructions, system calls and peer bytes of requests, summed over five nodes of two cores.

Between two requests all threads come to rest, so each is counted with every wake-up that it can cause.
"""

import argparse
import binascii
import collections
import json
import os
import re
import socket
import subprocess
import tempfile
import time
import urllib.request
from pathlib import Path

from install import RECOMMENDED
from nodes import API, GUARD_S, MEMCACHED, PEERS, REDIS, Cluster, until
from protocols import Redis

KEPT = Path(os.environ["KEPT"])
RECORDED = Path(__file__).with_name("recorded.json")
TOLERANCE = 1.03
IS_ROOT = os.geteuid() == 0
REQUESTS = 320
# The slots of a run have the same owners, and the first half of them is on core 0.
RUN_SLOTS = 128
VALUE = b"v" * 100
LIMITER = "local n = redis.call('incr', KEYS[1]) if n == 1 then redis.call('expire', KEYS[1], 60) end return n"
SETTINGS = RECOMMENDED | {
    "HYPERCACHE_IO_DRIVER": "epoll",
    "HYPERCACHE_HOT_COPIES": "0",
    "HYPERCACHE_HEARTBEAT": "3s",
    "HYPERCACHE_PIN_CORES": "false",
}
# A request, where its key is, and how many are sent at once.
CASES = [
    *[("GET", place, 1) for place in ("own core", "other core", "other node")],
    *[(verb, place, 1) for verb in ("SET", "INCR") for place in ("own core", "other node")],
    *[(verb, "own core", 16) for verb in ("SET", "script")],
    *[(verb, "own core", 1) for verb in ("script", "HTTP PUT", "memcached set")],
]


def resp(*words):
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in words)


def exchanges(limiter):
    """For each verb: its port, its request for a key, and the pattern of its reply."""
    put = b"PUT /v1/cache/%b?ttl=1h HTTP/1.1\r\nHost: c\r\nContent-Length: 100\r\n\r\n%b"
    return {
        "GET": (REDIS, lambda key: resp(b"GET", key), rb"\$100\r\nv+\r\n"),
        "SET": (REDIS, lambda key: resp(b"SET", key, VALUE, b"EX", b"3600"), rb"\+OK\r\n"),
        "INCR": (REDIS, lambda key: resp(b"INCR", key), rb":\d+\r\n"),
        "script": (REDIS, lambda key: resp(b"EVALSHA", limiter, b"1", key), rb":\d+\r\n"),
        "HTTP PUT": (API, lambda key: put % (key, VALUE), rb"HTTP/1.1 200.*\}"),
        "memcached set": (MEMCACHED, lambda key: b"set %b 0 3600 100\r\n%b\r\n" % (key, VALUE), rb"STORED\r\n"),
    }


def fetch(url):
    with urllib.request.urlopen(url, timeout=GUARD_S) as response:
        return response.read().decode()


class Counted:
    """A cluster whose nodes run under callgrind, with stopped clocks."""

    def __init__(self, cluster, listener):
        self.cluster = cluster
        self.agents = [listener.accept()[0] for _ in cluster.processes]
        self.keys = self.keys_by_place()
        with Redis(cluster.address(1, REDIS)) as client:
            self.exchanges = exchanges(client("SCRIPT", "LOAD", LIMITER).split()[1])
        until("no peer is slow, and nothing is in flight", lambda: all(map(self.is_calm, cluster.processes)))
        clocks = (time.CLOCK_REALTIME, time.CLOCK_MONOTONIC, time.CLOCK_BOOTTIME)
        self.tell("stop " + " ".join(str(time.clock_gettime_ns(clock) + 10**9) for clock in clocks))
        self.tell("instrumentation on")
        self.threads = [path for node in cluster.processes.values() for path in Path(f"/proc/{node.pid}/task").glob("*/stat")]
        if IS_ROOT:
            # Otherwise chance decides whether two answers share a wake-up.
            for thread in (int(path.parent.name) for path in self.threads):
                os.sched_setaffinity(thread, {min(os.sched_getaffinity(0))})
                os.sched_setscheduler(thread, os.SCHED_FIFO, os.sched_param(1))

    def is_calm(self, number):
        metrics = fetch(self.cluster.page(number) + "metrics")
        return not re.search(r"(?m)^hypercache_dist_(peers_slow|behind|operations_in_flight)\b.* [1-9]", metrics)

    def tell(self, order):
        for agent in self.agents:
            agent.send(order.encode() + b"\0")
        assert all(agent.recv(1) for agent in self.agents), "a node has ended"

    def keys_by_place(self):
        """As the first core of the first node sees them."""
        owners, keys = {}, collections.defaultdict(list)
        for key in (b"k:%012d" % number for number in range(20 * REQUESTS)):
            run, slot = divmod(binascii.crc_hqx(key, 0) % 16384, RUN_SLOTS)
            if run not in owners:
                owners[run] = json.loads(fetch(f"http://{self.cluster.address(1, API)}/v1/owners/{key.decode()}"))["owners"]
            if owners[run][0] == "n1":
                keys["own core" if slot < RUN_SLOTS / 2 else "other core"].append(key)
            elif "n1" not in owners[run] and slot < RUN_SLOTS / 2:
                keys["other node"].append(key)
        return keys

    def connect(self, port):
        """These source ports lead to the first core."""
        host = f"{self.cluster.network}.1"
        for source in range(24000, 32000, 4):
            try:
                return socket.create_connection((host, port), GUARD_S, (host, source))
            except OSError:
                continue
        raise OSError("no source port is free")

    def send(self, connection, verb, batches):
        _, request, reply = self.exchanges[verb]
        for keys in batches:
            connection.sendall(b"".join(map(request, keys)))
            received = b""
            while not re.fullmatch(reply * len(keys), received, re.DOTALL):
                more = connection.recv(1 << 16)
                assert more and not more.startswith(b"-"), received + more
                received += more
            while any(b") R " in thread.read_bytes() for thread in self.threads):
                os.sched_yield()

    def peer_bytes(self):
        listed = subprocess.check_output(["ss", "-tinH", f"src {self.cluster.network}.0/24:{PEERS}"], text=True)
        return sum(map(int, re.findall(r"bytes_(?:sent|received):(\d+)", listed)))

    def count(self, verb, place, depth):
        keys = self.keys[place][:REQUESTS]
        batches = [keys[first : first + depth] for first in range(0, REQUESTS, depth)]
        with Redis(self.cluster.address(1, REDIS)) as client:
            stored = client.pipeline([("SET", key, 1 if verb in ("INCR", "script") else VALUE) for key in keys])
            assert stored == [b"+OK\r\n"] * REQUESTS, stored
        with self.connect(self.exchanges[verb][0]) as connection:
            # Owners tell each other of a key's first three hits.
            self.send(connection, verb, [keys] * 3 * (verb == "GET") + batches[:40])
            before = self.peer_bytes()
            self.tell("zero")
            self.send(connection, verb, batches)
            self.tell("dump")
            counts = collections.Counter({"instructions": 0, "system calls": 0, "peer bytes": self.peer_bytes() - before})
        for number, profile in enumerate(Path(self.cluster.work).glob("profile.*.*")):
            text = profile.read_text(errors="replace")
            instructions, calls = re.search(r"(?m)^summary: (\d+) (\d+)", text).groups()
            counts.update({"instructions": int(instructions), "system calls": int(calls)})
            (KEPT / f"{verb}-{place}-{depth}.{number}".replace(" ", "-")).write_text(text)
            profile.unlink()
        return {name: round(total / REQUESTS, 2 if name == "system calls" else None) for name, total in counts.items()}


def count_all(node):
    with tempfile.TemporaryDirectory() as work, socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener:
        listener.bind(f"{work}/agents")
        listener.listen()
        wrapper = Path(work, "node")
        wrapper.write_text(
            f"#!/bin/sh\nAGENT_SOCKET={work}/agents LD_PRELOAD='{KEPT}/agent.so' exec valgrind --quiet --tool=callgrind "
            f"--instr-atstart=no --collect-systime=yes --vgdb-prefix={work}/vgdb --callgrind-out-file={work}/profile.%p '{node}'\n"
        )
        wrapper.chmod(0o755)
        # An older release refuses a setting that it lacks.
        known = subprocess.check_output([node, "--help"], text=True)
        settings = {name: value for name, value in SETTINGS.items() if name in known}
        with Cluster(wrapper, work, [2] * 5, **settings) as cluster:
            counted = Counted(cluster, listener)
            return {f"{verb}, {place}, {depth} at once": counted.count(verb, place, depth) for verb, place, depth in CASES}


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--record", action="store_true", help="replace the recorded values")
    parser.add_argument("nodes", nargs="+", type=Path)
    options = parser.parse_args()
    if not IS_ROOT:
        print("Without root, threads run in no fixed order, so system calls are not judged.")
    for node in options.nodes:
        counts = count_all(node.resolve())
        print(f"\n| {node} | instructions | system calls | peer bytes |\n|---|---|---|---|")
        for case, row in counts.items():
            print(f"| {case} | {' | '.join(f'{value:,}' for value in row.values())} |", flush=True)
    if options.record:
        RECORDED.write_text(json.dumps(counts, indent=1) + "\n")
    recorded = json.loads(RECORDED.read_text())
    excess = [
        f"{case}: {value:,} {name}, and {recorded[case][name]:,} are recorded"
        for case, row in counts.items()
        for name, value in row.items()
        if value > TOLERANCE * recorded[case][name] and (IS_ROOT or name != "system calls")
    ]
    raise SystemExit("\n".join(excess) or 0)


if __name__ == "__main__":
    main()
