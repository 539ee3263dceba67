"""Measures the CPU time of each Redis data command on a large value, as a multiple of Valkey's."""

import argparse
import collections
import itertools
import re
import socket
import statistics
import sys
import time
from collections.abc import Iterator
from typing import NamedTuple

from nodes import GUARD_S  # type: ignore[import-not-found]
from threads import Threads  # type: ignore[import-not-found]

from .servers import Servers, pods, valkey
from .sweep_cases import CASES, LARGE_STRING, MEMBERS, READ_SCRIPT, VALUES, WRITE_SCRIPT, Case
from .sweep_cases import member, sized_cases, sized_values, uncovered_rows

# In a wave, each connection sends one request. A round has as many waves as fit in this CPU time.
ROUND_US = 40_000
WAVES_MAX = 25
# The cases of --sizes have one connection, and cost little.
SIZED_WAVES = 300
# Servers go on working for a while after a large collection was filled.
SETTLED_S = 2

# One pod's CPU time to Valkey's: for pipelines on up to SMALL_SIZE members, and otherwise.
SMALL_SIZE, SMALL_TO_VALKEY_MAX, TO_VALKEY_MAX = 100, 1.0, 1.5
# At the largest size a request may cost GROWTH_MAX times what it does at BASE_SIZE.
BASE_SIZE, GROWTH_MAX = 10_000, 2.0

KEY = re.compile(r"(@@?)(\w+)")

Commands = list[list[str]]


def encode(commands: Commands) -> bytes:
    return "".join(f"*{len(it)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in it) for it in commands).encode()


class Connection:
    """A client that skips the contents of replies, because parsing them would take longer than serving them."""

    def __init__(self, address: str) -> None:
        host, port = address.split(":")
        self.socket = socket.create_connection((host, int(port)), GUARD_S)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.replies = self.socket.makefile("rb", 1 << 16)

    def skip_reply(self) -> bytes:
        """Returns the reply's first line: its type, and its number or length."""
        line = self.replies.readline()
        if line[:1] in (b"", b"-"):
            raise SystemExit(f"a request failed: {line.decode() or 'the connection was closed'}")
        length = int(line[1:]) if line[:1] in b"$*" else -1
        if line[:1] == b"$" and length >= 0:
            self.replies.read(length + 2)
        elif length >= 100:
            # Every long array here has strings without line breaks.
            collections.deque(itertools.islice(self.replies, 2 * length), maxlen=0)
        else:
            for _ in range(length):
                self.skip_reply()
        return line

    def run(self, commands: Commands) -> None:
        self.socket.sendall(encode(commands))
        for _ in commands:
            self.skip_reply()

    def scan(self, command: list[str]) -> bytes:
        """Returns how many items all pages had."""
        cursor, items = "", 0
        while cursor != "0":
            self.socket.sendall(encode([[word.replace("<cursor>", cursor or "0") for word in command]]))
            if (line := self.replies.readline()) != b"*2\r\n":
                raise SystemExit(f"a scan failed: {line!r}")
            self.replies.readline()
            cursor = self.replies.readline().decode().strip()
            items += int(self.skip_reply()[1:])
        return b"%d" % items


def expand(request: str, connection: int, number: int, size: int = 0) -> Commands:
    """The commands of a request, with the words replaced that `sweep_cases` describes."""
    request = KEY.sub(lambda it: f"{{{connection}}}{it[2]}" if it[1] == "@@" else f"{it[2]}:{connection}", request)
    if "<100" in request:
        keys = [f"batch:{connection}:{number}:{index}" for index in range(100)]
        request = request.replace("<100keys>", " ".join(keys))
        request = request.replace("<100pairs>", " ".join(f"{key} {LARGE_STRING[:100]}" for key in keys))
    rank = MEMBERS // 2 + number
    request = request.replace("<old>", member(rank)).replace("<score>", str(rank)).replace("<n>", str(number))
    request = request.replace("<n-1>", str(number - 1)).replace("<any>", str(number * 7919 % (size or MEMBERS)))
    # Each string differs from the last throughout, so that it cannot travel as a small delta.
    large = LARGE_STRING[number:] + LARGE_STRING[:number]
    return [[large if word == "<100KB>" else word for word in it.split()] for it in request.split(";") if it]


def pipeline(case: Case, connection: int, wave: int) -> Commands:
    numbers = range(wave * case.depth, (wave + 1) * case.depth)
    return [command for number in numbers for command in expand(case.request, connection, number, case.size)]


class Side:
    """Servers, and the connections to one of them."""

    def __init__(self, servers: Servers, address: str) -> None:
        self.servers, self.threads = servers, Threads(servers.pids)
        self.connections = [Connection(address) for _ in range(max(case.connections for case in CASES))]
        self.loader = Connection(address)
        self.loader.run([["SCRIPT", "LOAD", script] for script in (READ_SCRIPT, WRITE_SCRIPT)])
        for name, (command, arguments) in VALUES.items():
            self.loader.run([[command, name, *arguments[at : at + 1000]] for at in range(0, len(arguments), 1000)])
        self.unchanged_keys: set[str] = set()
        self.is_crowded = False

    def crowd(self) -> None:
        for database, prefix, count in ((1, "page", 100), (0, "page", 2000), (0, "other", 200_000)):
            self.loader.run([["SELECT", str(database)]])
            for first in range(0, count, 100):
                pairs = ((f"{prefix}:{number}", LARGE_STRING[:100]) for number in range(first, first + 100))
                self.loader.run([["MSET", *itertools.chain(*pairs)]])
        self.is_crowded = True

    def restore_values(self, case: Case) -> None:
        for found, connection in itertools.product(KEY.finditer(case.request), range(case.connections)):
            [[key]] = expand(found[0], connection, 0)
            if key not in self.unchanged_keys:
                self.loader.run([["COPY", found[2], key, "REPLACE"] if found[2] in VALUES else ["DEL", key]])
            if case.writes:
                self.unchanged_keys.discard(key)
            else:
                self.unchanged_keys.add(key)

    def prepare(self, case: Case) -> None:
        if case.crowded and not self.is_crowded:
            self.crowd()
        if not case.size:
            self.restore_values(case)
        for connection in self.connections[: case.connections]:
            connection.run([["SELECT", str(case.database)]])

    def cpu_us(self) -> float:
        """Waits until no thread runs, because replicas and threads that free memory work on after the reply."""
        self.threads.await_idle()
        return float(self.threads.cpu_ns()) / 1000

    def run_round(self, case: Case, numbers: range) -> tuple[float, list[bytes]]:
        """Returns the CPU time of a request, and the first line of each reply."""
        connections = self.connections[: case.connections]
        if case.consumes:
            self.restore_values(case)
        for index, connection in enumerate(connections):
            connection.run(expand(case.before, index, numbers[0]))
        waves = [[pipeline(case, index, number) for index in range(case.connections)] for number in numbers]
        encoded = [[encode(request) for request in wave] for wave in waves]
        replies = []
        began_us = self.cpu_us()
        for wave, requests in zip(waves, encoded, strict=True):
            if "<cursor>" in case.request:
                replies += [connection.scan(it[0]) for connection, it in zip(connections, wave, strict=True)]
                continue
            for connection, request in zip(connections, requests, strict=True):
                connection.socket.sendall(request)
            replies += [connection.skip_reply() for connection in connections for _ in wave[0]]
        return (self.cpu_us() - began_us) / len(numbers) / case.connections / case.depth, replies


class Cost(NamedTuple):
    ratio: float
    ours_us: float
    valkey_us: float
    peer_bytes: float = 0


def compare_round(case: Case, sides: list[Side], numbers: range) -> Cost:
    (ours_us, replies), (valkey_us, expected) = (side.run_round(case, numbers) for side in sides)
    for reply, wanted in zip(replies, expected, strict=True):
        if reply != wanted and not case.varies:
            raise SystemExit(f"{case.name}: the reply begins {reply!r}, but Valkey's {wanted!r}")
    return Cost(ours_us / valkey_us, ours_us, valkey_us)


def measure(case: Case, sides: list[Side], rounds: int) -> Cost:
    """The medians of interleaved rounds."""
    for side in sides:
        side.prepare(case)
    warm_up = compare_round(case, sides, range(1, 2))
    fitting = int(ROUND_US / max(warm_up.ours_us, warm_up.valkey_us) / case.connections)
    waves = 1 if case.consumes or case.before else max(1, min(fitting, WAVES_MAX))
    waves = SIZED_WAVES if case.size else waves
    before = sides[0].servers.peer_bytes() if case.size else 0
    costs = [compare_round(case, sides, range(first, first + waves)) for first in range(2, 2 + rounds * waves, waves)]
    sent = sides[0].servers.peer_bytes() - before if case.size else 0
    return Cost(*map(statistics.median, zip(*costs, strict=True)))._replace(peer_bytes=sent / (rounds * waves * case.depth))


def fill(cases: list[Case], sides: list[Side]) -> None:
    for case in {case.request.split()[1]: case for case in cases}.values():
        for command, side in itertools.product(sized_values(case), sides):
            side.loader.run([command])
    time.sleep(SETTLED_S)


def targets(costs: dict[Case, Cost], pod_count: int) -> Iterator[tuple[str, float, float]]:
    """Of one request at several sizes: each target's name, what was reached, and its bound."""
    for case, cost in costs.items():
        if pod_count == 1:
            is_small = case.size <= SMALL_SIZE and case.depth > 1
            yield f"`{case.name}`: CPU, to Valkey", cost.ratio, SMALL_TO_VALKEY_MAX if is_small else TO_VALKEY_MAX
    largest = max(costs, key=lambda case: case.size)
    base = next((cost for case, cost in costs.items() if case.size == BASE_SIZE), None)
    if base and largest.size > BASE_SIZE:
        yield f"`{largest.name}`: CPU, to {BASE_SIZE:,} members", costs[largest].ours_us / base.ours_us, GROWTH_MAX
        # An owner reads without its peers.
        if pod_count == 6 or (pod_count == 3 and largest.writes):
            yield f"`{largest.name}`: peer bytes, to {BASE_SIZE:,} members", costs[largest].peer_bytes / base.peer_bytes, GROWTH_MAX


def report_sizes(series: list[list[Case]], costs: dict[Case, Cost], pod_count: int) -> None:
    print("| request | times Valkey's CPU | hypercache, us | Valkey, us | peer bytes |\n|---|---|---|---|---|")
    for case, cost in costs.items():
        print(f"| `{case.name}` | {cost.ratio:.2f} | {cost.ours_us:,.1f} | {cost.valkey_us:,.1f} | {cost.peer_bytes:,.0f} |")
    judged = [target for cases in series for target in targets({case: costs[case] for case in cases}, pod_count)]
    print("\n| target | reached | bound |\n|---|---|---|")
    for name, reached, bound in judged:
        print(f"| {name} | {reached:.2f}{', **missed**' * (reached > bound)} | at most {bound} |")
    if missed := sum(reached > bound for _, reached, bound in judged):
        raise SystemExit(f"{missed} of {len(judged)} targets missed")


def size_list(text: str) -> list[int]:
    sizes = sorted({int(size) for size in text.split(",")})
    if not 1 <= sizes[0] <= sizes[-1] <= 1_000_000:
        raise argparse.ArgumentTypeError("a size is from 1 to 1000000")
    return sizes


def main() -> None:
    parser = argparse.ArgumentParser("perf/sweep", description=__doc__)
    parser.add_argument("node", help="a release build of hypercache")
    parser.add_argument("patterns", nargs="*", default=[""], help="regular expressions that choose cases, such as ^ZINTER")
    parser.add_argument("--rounds", type=int, default=3, choices=range(1, 31), metavar="1..30")
    parser.add_argument("--cores", type=int, default=2, help="of each pod")
    parser.add_argument("--pods", type=int, default=3, choices=(1, 3, 6), help="beside one pod, Valkey has no replicas")
    parser.add_argument("--sizes", type=size_list, nargs="?", const="100,1000,10000,100000,1000000",
                        help="judge commands on single members, in collections of these sizes (default: %(const)s)")
    options = parser.parse_intermixed_args()
    if uncovered := uncovered_rows():
        raise SystemExit(f"perf/cliffs/sweep_cases.py has neither a case nor a reason for {', '.join(uncovered)}")
    series = sized_cases(options.sizes) if options.sizes else [[case] for case in CASES]
    series = [cases for cases in series if any(re.search(pattern, cases[0].name) for pattern in options.patterns)]
    if not series:
        parser.error("no case matches")
    chosen = sorted(itertools.chain(*series), key=lambda case: case.crowded)

    costs = {}
    with pods(options.node, options.pods, options.cores) as ours, valkey(replicas=0 if options.pods == 1 else 2) as theirs:
        # The first connection's hash tag is 0.
        sides = [Side(ours, ours.non_owner("0") if options.pods == 6 else ours.addresses[0]), Side(theirs, theirs.addresses[0])]
        if options.sizes:
            fill(chosen, sides)
        for case in chosen:
            print(case.name, end=": ", file=sys.stderr, flush=True)
            began = time.monotonic()
            costs[case] = measure(case, sides, options.rounds)
            print(f"{costs[case].ratio:.1f} times, measured in {time.monotonic() - began:.1f} s", file=sys.stderr)
    if options.sizes:
        report_sizes(series, costs, options.pods)
        return
    print("| request | times Valkey's CPU | hypercache, us | Valkey, us |\n|---|---|---|---|")
    for cost, name in sorted(((cost, case.name) for case, cost in costs.items()), reverse=True):
        print(f"| `{name}` | {cost.ratio:.1f} | {cost.ours_us:,.0f} | {cost.valkey_us:,.0f} |")


if __name__ == "__main__":
    main()
