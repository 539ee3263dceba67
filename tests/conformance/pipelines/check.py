"""The requests of a pipeline share their round trips, and are answered as if each had run alone."""

import contextlib
import difflib
import io
import itertools
import json
import os
import random
import re
import struct
import sys
import tempfile
import time
from collections.abc import Callable

import alternations
import http_pipelines
import install
import memcached_pipelines
import redis_pipelines
from kinds import Kind
from lockstep import Lockstep
from network import Network, NetworkedCluster
from nodes import API, MANAGEMENT, MEMCACHED, REDIS, listens, redis_server, running, until
from protocols import ask_http, connect, send
from threads import Threads

ROUND_TRIPS_MAX = 10
# The first requests of a mix with transactions or scripts take turns, and a non-owner needs up to three round trips for each.
# So does a command for strings on a large collection, which no owner computes for it.
MIXED_ROUND_TRIPS_MAX = 20
# A write waits for a read of several keys, which has to see one moment: by whether the node owns the key.
JOINT_READ_ROUND_TRIPS = {True: 1, False: 3}
# Well below one for each request, by whether the node owns all keys.
MANY_KEYS_ROUND_TRIPS_MAX = {True: 25, False: 35}
FIRST_SEED = int(os.environ.get("SEED", "1"))
SEEDS = range(FIRST_SEED, FIRST_SEED + int(os.environ.get("SEEDS", "1")))
PODS = [int(count) for count in os.environ.get("PODS", "3 6").split()]
KINDS = [*redis_pipelines.KINDS, *memcached_pipelines.KINDS, *http_pipelines.KINDS, *alternations.KINDS]
# On the loopback of this process's own namespace.
REFERENCES = {port: f"127.0.0.1:{port}" for port in (REDIS, MEMCACHED)}
VERSION = re.compile(r"(?<=cas=)[1-9]\d*")

Sender = Callable[[Kind, str, list[str]], list[str]]


def send_singly(kind: Kind, address: str, requests: list[str]) -> list[str]:
    with connect(address) as stream:
        return [reply for request in requests for reply in kind.protocol.exchange(stream, [request])]


def send_at_once(kind: Kind, address: str, requests: list[str]) -> list[str]:
    with connect(address) as stream:
        return kind.protocol.exchange(stream, requests)


def transcript(kind: Kind, key: str, requests: list[str], sender: Sender, address: str, witness: str) -> list[str]:
    """The first value, the replies, and the final value as `witness` has it."""
    setup, *inspection = (it.replace("<key>", key) for it in [kind.setup, *kind.protocol.inspection])
    first = send_at_once(kind, address, [setup, *inspection])
    version = next(iter(VERSION.findall(" ".join(first))), "")
    replies = sender(kind, address, [it.replace("<key>", key).replace("<cas>", version) for it in requests])
    final = send_at_once(kind, witness, inspection)
    lines = [f"{part} {at}: {it}" for part, lines in (("first", first), ("reply", replies), ("final", final)) for at, it in enumerate(lines)]
    # Servers choose their own versions, but must agree on which replies have the same one.
    numbers: dict[str, str] = {}
    return [VERSION.sub(lambda it: numbers.setdefault(it[0], f"#{len(numbers)}"), line) for line in lines]


class Pods:
    """A cluster and the servers that it is compared with, which all end with `stack`."""

    def __init__(self, count: int, stack: contextlib.ExitStack) -> None:
        enter = stack.enter_context
        work = enter(tempfile.TemporaryDirectory())
        self.numbers = range(1, count + 1)
        self.network = enter(Network([[number] for number in self.numbers]))
        # TCP must not take a held packet for a lost one.
        options = install.OPTIONS | {"HYPERCACHE_PEER_RTO_MIN": "0"}
        slow_since = enter(tempfile.NamedTemporaryFile(buffering=0))
        slow_since.write(struct.pack("l", 0))
        options |= {"LD_PRELOAD": os.environ["SLOW_CLOCK"], "SLOW_CLOCK_FILE": slow_since.name}
        self.cluster = enter(NetworkedCluster(self.network, os.environ["NODE"], work, [2] * count, **options))
        self.threads = enter(Threads([process.pid for process in self.cluster.processes.values()]))
        enter(redis_server(os.environ["VALKEY"], REFERENCES[REDIS], work))
        enter(running(["memcached", "--listen", REFERENCES[MEMCACHED], "--threads", "1"]))
        until("memcached listens", lambda: listens(REFERENCES[MEMCACHED]))
        until("no peer counts as slow", lambda: all(map(self.has_prompt_peers, self.numbers)), pause_s=0.2)
        # A moment that is still to come, so that no clock steps back.
        slow_since_ns = time.monotonic_ns() + 200_000_000
        os.pwrite(slow_since.fileno(), struct.pack("l", slow_since_ns), 0)
        until("the clocks are slow", lambda: time.monotonic_ns() > slow_since_ns)
        self.round_trips = 0

    def has_prompt_peers(self, number: int) -> bool:
        metrics = ask_http(self.cluster.address(number, MANAGEMENT), "GET", "/metrics").body
        return b"\nhypercache_dist_peers_slow 0\n" in metrics

    def send_in_lockstep(self, kind: Kind, address: str, requests: list[str]) -> list[str]:
        with Lockstep(address, self.network, self.threads) as connection:
            replies = kind.protocol.exchange(io.BufferedRWPair(connection, connection, 1 << 16), requests)
        self.round_trips = connection.round_trips
        self.threads.await_idle()
        return replies

    def check_the_count(self) -> None:
        """Writes that are sent one at a time cannot share, so the count must show a round trip for each."""
        with Lockstep(self.cluster.address(1, REDIS), self.network, self.threads) as connection:
            stream = io.BufferedRWPair(connection, connection)
            for number in range(20):
                redis_pipelines.exchange(stream, [f"SET control {number}"])
        print(f"{len(self.numbers)} pods: 20 single writes take {connection.round_trips} round trips")
        assert connection.round_trips >= 20, "round trips go uncounted"

    def race(self, request: str, one: str, other: str) -> list[str]:
        """The responses of two nodes that both get an HTTP request before either hears from its peers."""
        with connect(other) as stream:
            with Lockstep(one, self.network, self.threads) as connection:
                send(stream, http_pipelines.encode(request).encode())
                replies = http_pipelines.exchange(io.BufferedRWPair(connection, connection), [request])
            return [*replies, http_pipelines.read_response(stream, request)]

    def check_racing_writes(self) -> None:
        """Two nodes learn from the owners of a newer version. If both went on from it alike, If-Match would take one's write for the other's."""
        for key in ("race:1", "race:2", "race:3"):
            owners = self.owners(key)
            others = [self.cluster.address(number, API) for number in self.numbers if f"n{number}" not in owners]
            for first, *rivals in itertools.permutations(others, 3):
                assert ask_http(first, "PUT", f"/v1/cache/{key}", b"first").status == 200
                replies = self.race(f"PUT {key}; rival", *rivals)
                assert len({VERSION.findall(it)[0] for it in replies}) == 2, f"racing writes have one version: {replies}"
        print(f"{len(self.numbers)} pods: racing writes get distinct versions")

    def owners(self, key: str) -> list[str]:
        return json.loads(ask_http(self.cluster.address(1, API), "GET", f"/v1/owners/{key}").body)["owners"]

    def choose_node(self, key: str, is_owner: bool, dice: random.Random) -> int:
        owners = self.owners(key)
        return dice.choice([number for number in self.numbers if (f"n{number}" in owners) == is_owner])

    def differences(self, kind: Kind, requests: list[str], through_owner: bool, dice: random.Random) -> list[str]:
        key, port = f"key:{dice.getrandbits(48):012x}", kind.protocol.port
        node = self.choose_node(key, through_owner, dice)
        other = dice.choice([number for number in self.numbers if number != node])
        address, witness = self.cluster.address(node, port), self.cluster.address(other, port)
        # Programs repeat their scripts. Only the first use of one has to store it.
        if scripts := sorted(set(re.findall(r'EVAL\S* ("[^"]*")', " ".join(requests)))):
            send_at_once(kind, address, [f"SCRIPT LOAD {it}" for it in scripts])
        got = transcript(kind, key, requests, self.send_in_lockstep, address, witness)
        if reference := REFERENCES.get(port):
            expected = transcript(kind, key, requests, send_at_once, reference, reference)
        else:
            expected = transcript(kind, key, requests, send_singly, address, witness)
        return list(difflib.unified_diff(expected, got, "expected", f"n{node}, {key}", n=0, lineterm=""))

    def passes(self, kind: Kind, seed: int, through_owner: bool) -> bool:
        """Prints the verdict on one pipeline, and the pipeline too if it fails."""
        way = f"{len(self.numbers)} pods, {'owner' if through_owner else 'no owner'}"
        dice = random.Random(f"{seed} {kind.name} {way}")
        requests = kind.generate(dice)
        details = [f"SEED={seed} PODS={len(self.numbers)} tests/conformance/pipelines/run {os.environ['NODE']} '{kind.name}$'"]
        details += [f"setup: {kind.setup}", *(f"{place}: {request}" for place, request in enumerate(requests))]
        try:
            differences = self.differences(kind, requests, through_owner, dice)
        except Exception as error:
            error.add_note("\n".join(details))
            raise
        is_mixed = len({it.startswith(("MULTI", "EVAL")) for it in requests}) > 1 or "wrong types" in kind.name
        limit = MIXED_ROUND_TRIPS_MAX if is_mixed and not through_owner else ROUND_TRIPS_MAX
        limit = MANY_KEYS_ROUND_TRIPS_MAX[len(self.numbers) == 3] if kind.has_many_keys else limit
        limit += JOINT_READ_ROUND_TRIPS[through_owner] * requests.count("get <key> <key>")
        is_slow = self.round_trips > limit and not kind.cannot_share
        verdict = "WRONG" if differences else "SLOW" if is_slow else "ok"
        print(f"{verdict:5} {self.round_trips:3} round trips  {kind.name} ({way}) {kind.cannot_share}".rstrip(), flush=True)
        if verdict != "ok":
            print("\n".join(f"    {line[:600]}" for line in details + differences), flush=True)
        return verdict == "ok"


def main() -> None:
    kinds = [kind for kind in KINDS if any(re.search(pattern, kind.name) for pattern in sys.argv[1:] or [""])]
    if not (kinds and SEEDS and PODS):
        sys.exit("no pipeline is chosen")
    passed = []
    for count in PODS:
        with contextlib.ExitStack() as stack:
            pods = Pods(count, stack)
            pods.check_the_count()
            if count >= 6:
                pods.check_racing_writes()
            for seed, kind in itertools.product(SEEDS, kinds):
                ways = (True, False) if count > 3 and not kind.has_many_keys else (True,)
                passed += [pods.passes(kind, seed, through_owner) for through_owner in ways]
    print(f"{sum(passed)} of {len(passed)} pipelines pass")
    sys.exit(not all(passed))


if __name__ == "__main__":
    main()
