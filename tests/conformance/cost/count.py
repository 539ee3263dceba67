"""Counts the instructions, system calls, allocations and peer bytes of requests, summed over all nodes.

Requests come in rounds, and between two rounds all threads come to rest. A lone client's round is one request or
pipeline, so it is counted with every wake-up that it can cause. In a busy round, many connections to each core of one
node have a request each. Contended requests come from all nodes, and are also counted in round trips.
"""

import argparse
import base64
import binascii
import collections
import contextlib
import functools
import hashlib
import itertools
import json
import os
import re
import shutil
import signal
import socket
import statistics
import subprocess
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

from contended import Rivals
from install import SLOTS
from network import Network, NetworkedCluster
from nodes import API, GUARD_S, MEMCACHED, PEERS, REDIS, Cluster, until
from protocols import Redis

KEPT = Path(os.environ["KEPT"])
RECORDED = Path(__file__).with_name("recorded.json")
TOLERANCE = 1.03
# Allowed besides, because a count near zero varies by more than any percentage.
MARGINS = {"allocations": 0.1}
IS_ROOT = os.geteuid() == 0
# What is counted, and to how many decimal places.
COLUMNS = {"instructions": None, "system calls": 2, "allocations": 2, "peer bytes": None}
ORDER_DEPENDENT = ("system calls", "allocations")
LONE_REQUESTS = 320
BUSY_CONNECTIONS_PER_CORE = 50
BUSY_ROUNDS = 3
CONTENDED_REQUESTS = 240
# The slots of a run have the same owners, whose cores divide them in order.
RUN_SLOTS = 128
MGET_KEYS = 20
VALUE = b"v" * 100
LIMITER = b"local n = redis.call('incr', KEYS[1]) if n == 1 then redis.call('expire', KEYS[1], 60) end return n"
LIMITER_SHA = hashlib.sha1(LIMITER).hexdigest().encode()
SETTINGS = SLOTS | {
    "HYPERCACHE_IO_DRIVER": "epoll",
    "HYPERCACHE_HOT_COPIES": "0",
    "HYPERCACHE_HEARTBEAT": "3s",
    "HYPERCACHE_PIN_CORES": "false",
}

# The keys that each connection asks for.
Round = dict[socket.socket, list[bytes]]
Counts = dict[str, float]


class Exchange(NamedTuple):
    port: int
    request: Callable[[bytes], bytes]
    reply_pattern: bytes
    # On a busy node, the verb that creates its keys, unless it does so itself.
    prepared_by: str | None = None


def resp(*words: bytes) -> bytes:
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in words)


def redis_set(key: bytes) -> bytes:
    return resp(b"SET", key, VALUE, b"EX", b"3600")


def transaction(key: bytes) -> bytes:
    return resp(b"MULTI") + resp(b"INCR", key) + resp(b"EXPIRE", key, b"60") + resp(b"EXEC")


def memcached_set(key: bytes) -> bytes:
    return b"set %b 0 3600 100\r\n%b\r\n" % (key, VALUE)


def keys_of_tag(tag: bytes) -> list[bytes]:
    return [b"{%b}%d" % (tag, number) for number in range(MGET_KEYS)]


def go(method: bytes, path: bytes, fields: bytes = b"", body: bytes = b"") -> bytes:
    """As Go's client sends it."""
    if method != b"GET":
        fields += b"Content-Length: %d\r\n" % len(body)
    return (
        b"%b /v1/cache/%b HTTP/1.1\r\nHost: hyc-hypercache.hyc-prod:8080\r\nUser-Agent: Go-http-client/1.1\r\n"
        b"%bAccept-Encoding: gzip\r\n\r\n%b" % (method, path, fields, body)
    )


def traced_get(key: bytes) -> bytes:
    digits = hashlib.sha512(key).hexdigest().encode()
    ids = b"Traceparent: 00-%b-%b-00\r\nX-Request-Id: %b\r\n" % (digits[:32], digits[32:48], digits[48:84])
    return go(b"GET", key, ids + b"X-Forwarded-Proto: http\r\nX-Envoy-Attempt-Count: 1\r\n")


def batch(verb: bytes, key: bytes) -> bytes:
    keys = [f"{key.decode()}.{number}" for number in range(MGET_KEYS)]
    item = {"value": base64.b64encode(VALUE).decode(), "value_encoding": "base64", "ttl_ms": 3600000}
    body = {"keys": keys} if verb == b"get" else {"items": [{"key": it, **item} for it in keys]}
    return go(b"POST", b"batch/" + verb, b"Content-Type: application/json\r\n", json.dumps(body, separators=(",", ":")).encode())


def all_results(member: bytes) -> bytes:
    return rb'HTTP/1.1 200.*\[(\{"key":"[^"]*","%b":true[^}]*\},?){%d}\],"node":"n1"\}' % (member, MGET_KEYS)


AS_JSON, ENVELOPE = b"Accept: application/json\r\n", rb'HTTP/1.1 200.*"value_encoding".*\]\}'
HTTP_GET = b"GET /v1/cache/%b HTTP/1.1\r\nHost: c\r\n\r\n"
HTTP_PUT = b"PUT /v1/cache/%b?ttl=1h HTTP/1.1\r\nHost: c\r\nContent-Length: 100\r\n\r\n%b"
OK, HIT = rb"\+OK\r\n", rb"\$100\r\nv+\r\n"
EXCHANGES = {
    "GET": Exchange(REDIS, lambda key: resp(b"GET", key), HIT, "SET"),
    "SET": Exchange(REDIS, redis_set, OK),
    "INCR": Exchange(REDIS, lambda key: resp(b"INCR", key), rb":\d+\r\n"),
    "DEL": Exchange(REDIS, lambda key: resp(b"DEL", key), rb":1\r\n", "SET"),
    "script": Exchange(REDIS, lambda key: resp(b"EVALSHA", LIMITER_SHA, b"1", key), rb":\d+\r\n"),
    "MULTI": Exchange(REDIS, transaction, OK + rb"(\+QUEUED\r\n){2}\*2\r\n:\d+\r\n:1\r\n"),
    "MGET": Exchange(REDIS, lambda tag: resp(b"MGET", *keys_of_tag(tag)), rb"\*\d+\r\n" + HIT * MGET_KEYS, "SETs"),
    "SETs": Exchange(REDIS, lambda tag: b"".join(map(redis_set, keys_of_tag(tag))), OK * MGET_KEYS),
    "HTTP GET": Exchange(API, lambda key: HTTP_GET % key, rb"HTTP/1.1 200.*\r\n\r\nv{100}", "HTTP PUT"),
    "HTTP PUT": Exchange(API, lambda key: HTTP_PUT % (key, VALUE), rb"HTTP/1.1 200.*\}"),
    "Go GET traced": Exchange(API, traced_get, rb"HTTP/1.1 200.*\r\n\r\nv{100}", "HTTP PUT"),
    "Go GET missing": Exchange(API, lambda key: go(b"GET", key), rb"HTTP/1.1 404.*\}"),
    "Go GET JSON": Exchange(API, lambda key: go(b"GET", key, AS_JSON), ENVELOPE, "HTTP PUT"),
    "Go GET JSON 1 KB": Exchange(API, lambda key: go(b"GET", key, AS_JSON), ENVELOPE, "Go PUT 1 KB"),
    "Go PUT 1 KB": Exchange(API, lambda key: go(b"PUT", key + b"?ttl=1h", body=VALUE * 10), rb"HTTP/1.1 200.*\}"),
    "Go add": Exchange(API, lambda key: go(b"POST", key + b"/add?by=1&initial=0&ttl=1m"), rb"HTTP/1.1 200.*\}"),
    "Go batch get": Exchange(API, lambda key: batch(b"get", key), all_results(b"found"), "Go batch put"),
    "Go batch put": Exchange(API, lambda key: batch(b"put", key), all_results(b"stored")),
    "memcached get": Exchange(MEMCACHED, lambda key: b"get %b\r\n" % key, rb"VALUE .*v{100}\r\nEND\r\n", "memcached set"),
    "memcached get of several": Exchange(
        MEMCACHED,
        lambda tag: b"get %b\r\n" % b" ".join(keys_of_tag(tag)),
        rb"VALUE \S+ 0 100\r\nv{100}\r\n" * MGET_KEYS + rb"END\r\n",
        "sets",
    ),
    "sets": Exchange(MEMCACHED, lambda tag: b"".join(map(memcached_set, keys_of_tag(tag))), rb"STORED\r\n" * MGET_KEYS),
    "memcached set": Exchange(MEMCACHED, memcached_set, rb"STORED\r\n"),
}
# A request, where its key is, and how many are sent at once.
LONE_CASES = [
    *[("GET", place, 1) for place in ("own core", "other core", "other node")],
    *[(verb, place, 1) for verb in ("SET", "INCR") for place in ("own core", "other node")],
    *[(verb, "own core", 16) for verb in ("SET", "script")],
    *[(verb, "own core", 1) for verb in ("script", "HTTP PUT", "memcached set")],
]
# A request and its client. A cluster client asks a core only for that core's keys.
BUSY_CASES = [("GET", "cluster"), *[(verb, "Service") for verb in EXCHANGES if verb not in ("SETs", "sets", "Go PUT 1 KB")]]

# What all nodes change, and the request that does so.
TWO_COUNTERS = b"redis.call('incr', KEYS[1]) return redis.call('incr', KEYS[2])"
CONTENDED_CASES = {
    "INCR, one key, contended": resp(b"INCR", b"hot"),
    "script, one hash tag, contended": resp(b"EVAL", TWO_COUNTERS, b"2", b"{tag}a", b"{tag}b"),
}


def fetch(url: str) -> str:
    with urllib.request.urlopen(url, timeout=GUARD_S) as response:
        return str(response.read(), "utf-8")


def read_profile(text: str) -> dict[str, int]:
    instructions, calls = re.findall(r"(?m)^summary: (\d+) (\d+)", text)[0]
    allocations = re.findall(r"(?m)^cfn=(?:malloc|calloc|realloc|posix_memalign)\ncalls=(\d+)", text)
    return {"instructions": int(instructions), "system calls": int(calls), "allocations": sum(map(int, allocations))}


def waits_without_timeout(process: subprocess.Popen[bytes]) -> bool:
    """Whether its main thread is in a system call without a fourth argument, which is the timeout of a futex."""
    return Path(f"/proc/{process.pid}/syscall").read_text().split()[4:5] == ["0x0"]


class Counted:
    """A cluster whose nodes run under callgrind, with stopped clocks. All requests enter at its first node."""

    def __init__(self, cluster: Cluster, listener: socket.socket) -> None:
        self.cluster = cluster
        self.cores: int = cluster.cores[0]
        self.agents = [listener.accept()[0] for _ in cluster.processes]
        self.keys = self.keys_by_place()
        with Redis(cluster.address(1, REDIS)) as client:
            client("SCRIPT", "LOAD", LIMITER)
        until("no peer is slow, and nothing is in flight", lambda: all(map(self.is_calm, cluster.processes)))
        clocks = (time.CLOCK_REALTIME, time.CLOCK_MONOTONIC, time.CLOCK_BOOTTIME)
        self.times_ns = [time.clock_gettime_ns(clock) for clock in clocks]
        self.step_clocks(10**9)
        # A wait that began before the stop still ends once, and the main thread then reads its cgroup's limits.
        until("no main thread has a timeout", lambda: all(map(waits_without_timeout, cluster.processes.values())))
        self.tell("instrumentation on")
        self.threads = [path for node in cluster.processes.values() for path in Path(f"/proc/{node.pid}/task").glob("*/stat")]
        if IS_ROOT:
            # Otherwise chance decides whether two answers share a wake-up.
            for thread in (int(path.parent.name) for path in self.threads):
                os.sched_setaffinity(thread, {min(os.sched_getaffinity(0))})
                os.sched_setscheduler(thread, os.SCHED_FIFO, os.sched_param(1))
        # For each core, the unused source ports that lead to it.
        self.sources = [iter(range(22400 + 2 * core, 32000, 2 * self.cores)) for core in range(self.cores)]

    def is_calm(self, number: int) -> bool:
        metrics = fetch(self.cluster.page(number) + "metrics")
        return not re.search(r"(?m)^hypercache_dist_(peers_slow|behind|operations_in_flight)\b.* [1-9]", metrics)

    def tell(self, order: str) -> None:
        for agent in self.agents:
            agent.send(order.encode() + b"\0")
        assert all(agent.recv(1) for agent in self.agents), "a node has ended"

    def step_clocks(self, nanoseconds: int) -> None:
        self.times_ns = [it + nanoseconds for it in self.times_ns]
        self.tell("stop " + " ".join(map(str, self.times_ns)))

    def core_of(self, key: bytes) -> int:
        return binascii.crc_hqx(key, 0) % RUN_SLOTS * self.cores // RUN_SLOTS

    def keys_by_place(self) -> dict[str, list[bytes]]:
        """As the first core of the first node sees them."""
        owners, keys = {}, collections.defaultdict(list)
        for key in (b"k:%012d" % number for number in range(20 * LONE_REQUESTS)):
            run = binascii.crc_hqx(key, 0) % 16384 // RUN_SLOTS
            if run not in owners:
                owners[run] = json.loads(fetch(f"http://{self.cluster.address(1, API)}/v1/owners/{key.decode()}"))["owners"]
            if owners[run][0] == "n1":
                keys["own core" if self.core_of(key) == 0 else "other core"].append(key)
            elif "n1" not in owners[run] and self.core_of(key) == 0:
                keys["other node"].append(key)
        return keys

    def connect(self, verb: str, core: int) -> socket.socket:
        host = f"{self.cluster.network}.1"
        for source in self.sources[core]:
            with contextlib.suppress(OSError):
                return socket.create_connection((host, EXCHANGES[verb].port), GUARD_S, (host, source))
        raise OSError("no source port is free")

    @contextlib.contextmanager
    def paused(self) -> Iterator[None]:
        """The first node finds all that is sent meanwhile at once, however slow the sender is."""
        entry = self.cluster.processes[1]
        entry.send_signal(signal.SIGSTOP)
        os.waitpid(entry.pid, os.WUNTRACED)
        yield
        entry.send_signal(signal.SIGCONT)

    def await_rest(self) -> None:
        while any(b") R " in thread.read_bytes() for thread in self.threads):
            os.sched_yield()

    def send(self, verb: str, rounds: list[Round]) -> None:
        exchange = EXCHANGES[verb]
        for asked in rounds:
            with self.paused() if len(asked) > 1 else contextlib.nullcontext():
                for connection, keys in asked.items():
                    connection.sendall(b"".join(map(exchange.request, keys)))
            for connection, keys in asked.items():
                received = b""
                while not re.fullmatch(exchange.reply_pattern * len(keys), received, re.DOTALL):
                    try:
                        more = connection.recv(1 << 16)
                    except TimeoutError:
                        more = b""
                    assert more and not more.startswith(b"-"), f"{verb} got {received + more!r}"
                    received += more
            self.await_rest()

    def peer_bytes(self) -> int:
        listed = subprocess.check_output(["ss", "-tinH", f"src {self.cluster.network}.0/24:{PEERS}"], text=True)
        return sum(map(int, re.findall(r"bytes_(?:sent|received):(\d+)", listed)))

    def dump(self, profiles: Path) -> list[Path]:
        """Writes each node's profile since the last dump to `profiles`.NUMBER."""
        self.tell("dump")
        paths = []
        for number, node in self.cluster.processes.items():
            [dumped] = Path(self.cluster.work).glob(f"profile.{node.pid}.*")
            paths.append(Path(shutil.move(dumped, f"{profiles}.{number}")))
        return paths

    def count(self, verb: str, rounds: list[Round], profiles: Path) -> Counts:
        requests = sum(len(keys) for asked in rounds for keys in asked.values())
        profiles = profiles.with_suffix(f".{requests}")
        before = self.peer_bytes()
        # Callgrind's order "zero" would keep the count of system calls.
        self.dump(profiles)
        self.send(verb, rounds)
        totals = collections.Counter({"peer bytes": self.peer_bytes() - before})
        for profile in self.dump(profiles):
            totals.update(read_profile(profile.read_text(errors="replace")))
        return {column: round(totals[column] / requests, digits) for column, digits in COLUMNS.items()}

    def count_lone(self, verb: str, place: str, depth: int, profiles: Path) -> Counts:
        keys = self.keys[place][:LONE_REQUESTS]
        with Redis(self.cluster.address(1, REDIS)) as client:
            # The owners would never learn that the waypoints of a pipeline are passed, because no tick comes.
            stored = [client.pipeline([("SET", key, 1 if verb in ("INCR", "script") else VALUE)])[0] for key in keys]
            assert stored == [b"+OK\r\n"] * LONE_REQUESTS, stored
        with self.connect(verb, 0) as connection:
            rounds = [{connection: keys[first : first + depth]} for first in range(0, LONE_REQUESTS, depth)]
            # Owners tell each other of a key's first three hits.
            self.send(verb, [{connection: keys}] * 3 * (verb == "GET") + rounds[:40])
            return self.count(verb, rounds, profiles)

    def count_busy(self, verb: str, client: str, profiles: Path) -> Counts:
        keys = (hashlib.sha1(f"{verb} {client} {number}".encode()).hexdigest()[:14].encode() for number in itertools.count())
        rounds: list[Round] = [{} for _ in range(1 + BUSY_ROUNDS)]
        with contextlib.ExitStack() as connections:
            for core in [*range(self.cores)] * BUSY_CONNECTIONS_PER_CORE:
                connection = connections.enter_context(self.connect(verb, core))
                for asked in rounds:
                    asked[connection] = [next(key for key in keys if client == "Service" or self.core_of(key) == core)]
            self.await_rest()
            self.send(EXCHANGES[verb].prepared_by or verb, rounds)
            # A read of several keys is repeated unless a shard has seen the time pass since it stored them, and then since
            # it saw their waypoints passed.
            for _ in range(2 if verb in ("MGET", "memcached get of several") else 1):
                self.step_clocks(10**6)
                self.send(verb, rounds[:1])
            self.step_clocks(10**6)
            return self.count(verb, rounds[1:], profiles)

    def count_contended(self, request: bytes, network: Network, profiles: Path) -> Counts:
        with Rivals(self.cluster, network, self.await_rest) as rivals:
            rivals.run(request, rb":\d+\r\n", len(rivals.clients))
            self.dump(profiles)
            round_trips = rivals.run(request, rb":\d+\r\n", CONTENDED_REQUESTS)
            instructions = sum(read_profile(it.read_text(errors="replace"))["instructions"] for it in self.dump(profiles))
        return {"instructions": round(instructions / CONTENDED_REQUESTS), "round trips": statistics.median(round_trips)}


@contextlib.contextmanager
def under_callgrind(node: Path, cores: list[int], start: Callable[..., Cluster] = Cluster, **options: str) -> Iterator[Counted]:
    with tempfile.TemporaryDirectory() as work, socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener:
        listener.bind(f"{work}/agents")
        listener.listen()
        wrapper = Path(work, "node")
        wrapper.write_text(
            f"#!/bin/sh\nAGENT_SOCKET={work}/agents LD_PRELOAD='{KEPT}/agent.so' exec valgrind --quiet --tool=callgrind "
            "--instr-atstart=no --collect-systime=yes --compress-strings=no --compress-pos=no "
            f"--vgdb-prefix={work}/vgdb --callgrind-out-file={work}/profile.%p '{node}'\n"
        )
        wrapper.chmod(0o755)
        # An older release refuses a setting that it lacks.
        known = subprocess.check_output([node, "--help"], text=True)
        settings = {name: value for name, value in SETTINGS.items() if name in known}
        with start(wrapper, work, cores, **settings, **options) as cluster:
            yield Counted(cluster, listener)


def count_rows(node: Path, pattern: str, folder: Path) -> Iterator[tuple[str, Counts]]:
    def profiles(row: str) -> Path:
        return folder / re.sub(r"\W+", "-", row)

    lone = {row: case for case in LONE_CASES if re.search(pattern, row := "{}, {}, {} at once".format(*case))}
    busy = {row: case for case in BUSY_CASES if re.search(pattern, row := "{}, {}, busy".format(*case))}
    contended = {row: request for row, request in CONTENDED_CASES.items() if re.search(pattern, row)}
    if not (lone or busy or contended):
        raise SystemExit(f"no row matches {pattern}: {RECORDED} has their names")
    if lone:
        with under_callgrind(node, [2] * 5) as counted:
            yield from ((row, counted.count_lone(*case, profiles(row))) for row, case in lone.items())
    if busy:
        with under_callgrind(node, [4] * 3, zones="abc", HYPERCACHE_MEMORY_LIMIT="1GiB") as counted:
            yield from ((row, counted.count_busy(*case, profiles(row))) for row, case in busy.items())
    # Last, because this thread stays in the network's namespace. The delay opens the window of frames, as between zones.
    if contended:
        with Network([[1], [2], [3]], delay_s=0.002) as network:
            start = functools.partial(NetworkedCluster, network)
            with under_callgrind(node, [1] * 3, start, zones="abc", HYPERCACHE_PEER_RTO_MIN="0") as counted:
                yield from ((row, counted.count_contended(it, network, profiles(row))) for row, it in contended.items())


def release_build() -> Path:
    subprocess.check_call(["cargo", "build", "--quiet", "--release", "--bin", "hypercache"])
    return KEPT.parent / "release/hypercache"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", default="", metavar="PATTERN", help="count only rows that match this regular expression")
    parser.add_argument("--profiles", default=KEPT, type=Path, metavar="FOLDER", help="where callgrind's profiles go")
    parser.add_argument("--record", action="store_true", help="replace the recorded values of the counted rows")
    parser.add_argument("nodes", nargs="*", type=Path)
    options = parser.parse_args()
    options.profiles.mkdir(parents=True, exist_ok=True)
    if not IS_ROOT:
        print("Without root, threads run in no fixed order, so system calls and allocations are not judged.")
    counts = {}
    for node in options.nodes or [release_build()]:
        columns = [*COLUMNS, "round trips"]
        print(f"\n| {node} | {' | '.join(columns)} |\n|---|{'---|' * len(columns)}")
        for case, row in count_rows(node.resolve(), options.rows, options.profiles):
            counts[case] = row
            print(f"| {case} | {' | '.join(f'{row[name]:,}' if name in row else '' for name in columns)} |", flush=True)
    recorded = json.loads(RECORDED.read_text())
    if options.record:
        recorded |= counts
        RECORDED.write_text(json.dumps(recorded, indent=1) + "\n")
    excess = [
        f"{case}: {value:,} {name}, and {recorded[case][name]:,} are recorded"
        for case, row in counts.items()
        for name, value in row.items()
        if value > TOLERANCE * recorded[case][name] + MARGINS.get(name, 0) and (IS_ROOT or name not in ORDER_DEPENDENT)
    ]
    raise SystemExit("\n".join(excess) or 0)


if __name__ == "__main__":
    main()
