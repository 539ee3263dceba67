"""Measures how long one client waits for a batch, on the default settings and beside Valkey."""

import argparse
import contextlib
import itertools
import statistics
import time
from collections.abc import Callable

from network import Network  # type: ignore[import-not-found]
from protocols import Redis  # type: ignore[import-not-found]

from .servers import pods, valkey

Commands = list[list[str]]

# The hosts of each zone. Valkey has 1 to 3, three pods have 4 to 6, and six pods 7 to 12.
ZONES = [list(range(first, 13, 3)) for first in (1, 2, 3)]
LIMITER = "local n = redis.call('incr', KEYS[1]) if n == 1 then redis.call('expire', KEYS[1], 60) end return n"
NUMBERS = itertools.count()


def keys(count: int) -> list[str]:
    return [f"key:{number}" for number in itertools.islice(NUMBERS, count)]


def sets(count: int) -> Commands:
    return [["SET", key, "v" * 100] for key in keys(count)]


def counters(count: int) -> Commands:
    return [command for key in keys(count) for command in (["INCR", key], ["EXPIRE", key, "60"])]


def multi(commands: Commands) -> Commands:
    return [["MULTI"], *commands, ["EXEC"]]


BATCHES: dict[str, Callable[[], Commands]] = {
    "a pipeline of 3 `SET`s": lambda: sets(3),
    "the same in `MULTI`": lambda: multi(sets(3)),
    "a pipeline of 100 `SET`s": lambda: sets(100),
    "those 100 in `MULTI`": lambda: multi(sets(100)),
    "100 counters with `EXPIRE` in `MULTI`": lambda: multi(counters(100)),
    "100 `GET`s in `MULTI`": lambda: multi([["GET", key] for key in keys(100)]),
    "a pipeline of 50 scripts": lambda: [["EVAL", LIMITER, "1", key] for key in keys(50)],
}


def latency_ms(client: Redis, commands: Commands) -> float:
    began = time.perf_counter()
    replies = client.pipeline(commands)
    took_ms = 1000 * (time.perf_counter() - began)
    if failed := [reply for reply in replies if reply.startswith(b"-") or b"\r\n-" in reply]:
        raise SystemExit(f"a request has failed: {failed[0][:200]!r}")
    return took_ms


def main() -> None:
    parser = argparse.ArgumentParser("perf/batches", description=__doc__)
    parser.add_argument("node", help="a release build of hypercache")
    parser.add_argument("--rounds", type=int, default=101)
    options = parser.parse_args()
    if options.rounds <= 0:
        parser.error("--rounds must be positive")

    with contextlib.ExitStack() as stack:
        network = stack.enter_context(Network(ZONES, delay_s=0.0005))

        def connect(address: str, zone: int) -> Redis:
            with network.at(ZONES[zone][0]):
                return stack.enter_context(Redis(address))

        sides: dict[str, tuple[Redis, Commands]] = {}
        for count in (3, 6):
            servers = stack.enter_context(pods(options.node, count, 2, network, offset=count, cluster_mode=False))
            sides[f"{count} pods"] = connect(servers.addresses[0], 0), []
        primary = stack.enter_context(valkey(network)).addresses[0]
        sides["Valkey in the client's zone"] = connect(primary, 0), []
        sides["in another zone"] = connect(primary, 1), []
        sides["there, with `WAIT 2`"] = connect(primary, 1), [["WAIT", "2", "0"]]

        print("| median in ms |", " | ".join(sides), "|")
        print("|---" * (len(sides) + 1) + "|")
        for name, batch in BATCHES.items():
            rounds = [[latency_ms(client, batch() + last) for client, last in sides.values()] for _ in range(options.rounds)]
            print(f"| {name} |", " | ".join(f"{statistics.median(side):.1f}" for side in zip(*rounds, strict=True)), "|")


if __name__ == "__main__":
    main()
