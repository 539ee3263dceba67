"""Measures what one busy key does to a service whose processes each share one connection.

A process reads a line `ADDRESS WORKLOAD DUE,KEY...` for each run. It sends each request when it is due, whether or not earlier
ones are answered: a GET for a key other:*, and otherwise the workload's commands. Then it prints a line of JSON with the pair
[sent, answered] of each request. Times are milliseconds since the run began. Any error ends the process.
"""

import argparse
import contextlib
import itertools
import json
import os
import random
import re
import statistics
import subprocess
import sys
import timeit
from typing import NamedTuple

from network import Network  # type: ignore[import-not-found]
from nodes import running  # type: ignore[import-not-found]
from protocols import Redis  # type: ignore[import-not-found]

from .servers import Servers, pods, valkey

KEPT = os.environ["KEPT"]
CLIENTS = {
    "ioredis": ["node", f"{KEPT}/busy-key.mjs"],
    # The optimising compiler would take the servers' CPU for most of a run.
    "lettuce": ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Dio.netty.machineId=02:00:00:00:00:01",
                "-cp", f"{KEPT}/jars/*:{KEPT}/classes", "BusyKey"],
}
WORKLOADS = ["transaction", "get-expire", "incr-pttl", "sliding-window"]
PODS = {"3-pods": 3, "6-pods": 6}
# The hosts of each zone. Valkey has 1 to 3, three pods have 4 to 6, and six pods 7 to 12.
ZONES = [list(range(first, 13, 3)) for first in (1, 2, 3)]
OTHER_KEYS = [f"other:{number}" for number in range(200)]
GETS_PER_PROCESS_AND_S = 100
WARM_UP_S = 0.3
RUN_NUMBERS = itertools.count()


class Row(NamedTuple):
    client: str
    workload: str
    servers: str


class Result(NamedTuple):
    served_per_s: float
    limiter_ms: float
    get_ms: float
    slowest_process_get_ms: float


def schedule(key: str, requests: int, seconds: float, dice: random.Random) -> list[tuple[float, str]]:
    """Independent arrivals: so many for the busy key, and the GETs of other keys."""
    keys = [key] * requests + dice.choices(OTHER_KEYS, k=max(1, round(GETS_PER_PROCESS_AND_S * seconds)))
    return sorted((dice.uniform(0, seconds * 1000), it) for it in keys)


def check_final_value(address: str, workload: str, key: str, requests: int) -> None:
    command = "ZCARD" if workload == "sliding-window" else "GET"
    expected = 0 if workload == "get-expire" else requests
    with Redis(address) as client:
        # A script's read is linearizable.
        count = client("EVAL", f"return tonumber(redis.call('{command}', KEYS[1]))", 1, key)
        ttl = client("TTL", key)
    if count != b":%d\r\n" % expected or ttl.startswith(b":-"):
        raise SystemExit(f"{workload} at {address}: expected {expected} and a TTL, but the count is {count!r} and the TTL {ttl!r}")


def run(processes: list[subprocess.Popen[str]], servers: Servers, workload: str, rate: float, seconds: float) -> Result:
    key = f"user:{next(RUN_NUMBERS)}"
    dice, requests = random.Random(key), max(1, round(rate * seconds / len(processes)))
    if workload in ("get-expire", "incr-pttl"):
        with Redis(servers.addresses[0]) as client:
            client("SET", key, 0, *(["EX", 600] if workload == "incr-pttl" else []))
    schedules = [schedule(key, requests, seconds, dice) for _ in processes]
    for process, arrivals, address in zip(processes, schedules, itertools.cycle(servers.addresses)):
        print(address, workload, *(f"{due:.3f},{it}" for due, it in arrivals), file=process.stdin, flush=True)

    limiter_ms, gets_ms, ended_ms = [], [], seconds * 1000
    for process, arrivals in zip(processes, schedules, strict=True):
        if not (process.stdout and (line := process.stdout.readline())):
            raise SystemExit(f"a client has failed in {workload}")
        times = [(it, sent, answered) for (_, it), (sent, answered) in zip(arrivals, json.loads(line), strict=True)]
        limiter_ms += [answered - sent for it, sent, answered in times if it == key]
        gets_ms.append([answered - sent for it, sent, answered in times if it != key])
        ended_ms = max(ended_ms, *(answered for _, _, answered in times))
    check_final_value(servers.addresses[0], workload, key, len(limiter_ms))
    median = statistics.median
    served_per_s = len(limiter_ms) * 1000 / ended_ms
    return Result(served_per_s, median(limiter_ms), median(itertools.chain(*gets_ms)), max(map(median, gets_ms)))


def measure(rows: list[Row], servers: dict[str, Servers], network: Network, options: argparse.Namespace) -> dict[Row, list[Result]]:
    """Interleaved rounds of the rows of one client."""
    results: dict[Row, list[Result]] = {row: [] for row in rows}
    with contextlib.ExitStack() as stack:
        processes = []
        for hosts in ZONES:
            with network.at(hosts[0]):
                process = running(CLIENTS[rows[0].client], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
                processes.append(stack.enter_context(process))
        for workload in dict.fromkeys(row.workload for row in rows):
            run(processes, servers["valkey"], workload, 10 * options.rate, WARM_UP_S)
        for name in dict.fromkeys(row.servers for row in rows):
            run(processes, servers[name], rows[0].workload, options.rate, WARM_UP_S)
        for row in rows * options.rounds:
            # Its backlog would take most of the benchmark's time.
            if results[row] and results[row][0].served_per_s < options.rate / 2:
                continue
            result = run(processes, servers[row.servers], row.workload, options.rate, options.seconds)
            print(*row, f"serves {result.served_per_s:.0f} a second, GETs in {result.get_ms:.1f} ms", file=sys.stderr)
            results[row].append(result)
    return results


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser("perf/busy-key", description=__doc__.partition("\n")[0])
    parser.add_argument("node", help="a release build of hypercache")
    parser.add_argument("patterns", nargs="*", default=[""], help="regular expressions for rows, such as 'ioredis transaction 3-pods'")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=2, help="of each run")
    parser.add_argument("--rate", type=float, default=1000, help="requests a second for the busy key, of all processes together")
    parser.add_argument("--round-trip", type=float, default=1, help="between zones, in milliseconds")
    parser.add_argument("--cores", type=int, default=2, help="of each pod")
    options = parser.parse_intermixed_args()
    if min(options.rounds, options.seconds, options.rate, options.round_trip, options.cores) <= 0:
        parser.error("every number must be positive")
    return options


def main() -> None:
    options = parse_options()
    rows = [Row(*it) for it in itertools.product(CLIENTS, WORKLOADS, [*PODS, "valkey"])]
    rows = [row for row in rows if any(re.search(pattern, " ".join(row)) for pattern in options.patterns)]
    if not rows:
        raise SystemExit("no row matches")

    results: dict[Row, list[Result]] = {}
    with contextlib.ExitStack() as stack:
        network = stack.enter_context(Network(ZONES, delay_s=options.round_trip / 2000))
        servers = {"valkey": stack.enter_context(valkey(network))}
        for name in PODS.keys() & {row.servers for row in rows}:
            servers[name] = stack.enter_context(pods(options.node, PODS[name], options.cores, network, offset=PODS[name]))
        for it in servers.values():
            with Redis(it.addresses[0]) as client:
                client.pipeline([["SET", key, key] for key in OTHER_KEYS])
        with Redis(servers["valkey"].addresses[0]) as client:
            ping_ms = 1000 * statistics.median(timeit.repeat(lambda: client("PING"), number=1, repeat=200))
        for _, of_client in itertools.groupby(rows, lambda row: row.client):
            results |= measure(list(of_client), servers, network, options)

    print(f"A round trip is set to {options.round_trip:g} ms, and a PING across zones takes {ping_ms:.2f}. All final counts are exact.\n")
    print("| client | workload | servers | served a second | limiter, ms | other GETs, ms | in round trips | slowest process, ms | runs |")
    print("|---" * 9 + "|")
    for row, runs in results.items():
        served, limiter_ms, get_ms, slowest_ms = map(statistics.median, zip(*runs, strict=True))
        latencies = (f"{it:,.1f}" for it in (limiter_ms, get_ms, get_ms / options.round_trip, slowest_ms))
        print("|", " | ".join([*row, f"{served:,.0f}", *latencies, str(len(runs))]), "|")


if __name__ == "__main__":
    main()
