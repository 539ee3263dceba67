"""How many GETs of a default redis-py fail while one node is frozen: five nodes, beside five primaries of Valkey.

Both keep three copies, and have their default timeouts. A GET fails if it raises an error or takes over two seconds.
"""

import os
import signal
import statistics
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import redis
from nodes import REDIS_CLUSTER, Cluster, until
from refresh_cost import announced, connect, valkey

NODES, RUNS, KEYS = 5, 3, 1000
PER_SECOND, DEADLINE_S = 100, 2
WINDOWS, WINDOW_S = 6, 5


def hypercache(stack, work):
    """Returns the seed, and the process of another node."""
    settings = {"HYPERCACHE_PLACEMENT": "slots", "HYPERCACHE_PEER_TIMEOUT": ""}
    cluster = stack.enter_context(Cluster(os.environ["NODE"], work, [1] * NODES, redis_cluster=True, **settings))
    for number in cluster.processes:
        with connect(cluster.address(number, REDIS_CLUSTER)) as seed:
            until("all nodes are announced", lambda: len({host for host, _ in announced(seed)}) == NODES)
    return cluster.address(1, REDIS_CLUSTER), cluster.processes[NODES].pid


def valkey_cluster(stack, work):
    seed, servers = valkey(stack, work, replicas=2, primaries=NODES, node_timeout_ms=15_000)
    return seed, servers[NODES - 1].info("server")["process_id"]


def failed_percent(start):
    """For each window from the freeze on. Requests are due at a fixed rate, however long earlier ones take."""
    with ExitStack() as stack:
        seed, pid = start(stack, stack.enter_context(tempfile.TemporaryDirectory()))
        client = stack.enter_context(redis.RedisCluster.from_url(f"redis://{seed}"))
        for key in range(KEYS):
            client.set(str(key), "value")

        def fails(number, due):
            try:
                return client.get(str(number % KEYS)) != b"value" or time.monotonic() > due + DEADLINE_S
            except (redis.RedisError, redis.exceptions.RedisClusterException):
                return True

        per_window, requests = PER_SECOND * WINDOW_S, []
        with ThreadPoolExecutor(WINDOWS * per_window) as pool:
            os.kill(pid, signal.SIGSTOP)
            began = time.monotonic()
            for number in range(WINDOWS * per_window):
                due = began + number / PER_SECOND
                time.sleep(max(0, due - time.monotonic()))
                requests.append(pool.submit(fails, number, due))
            time.sleep(DEADLINE_S)
            os.kill(pid, signal.SIGKILL)
        failures = [request.result() for request in requests]
        return [100 * statistics.mean(failures[at : at + per_window]) for at in range(0, len(failures), per_window)]


def main():
    windows = (f"{at * WINDOW_S} to {(at + 1) * WINDOW_S} s" for at in range(WINDOWS))
    print(f"| failed GETs of redis-py {redis.__version__}, % |", " | ".join(windows), "|\n" + "|---" * (1 + WINDOWS) + "|")
    for name, start in (("hypercache", hypercache), ("Valkey Cluster", valkey_cluster)):
        runs = [failed_percent(start) for _ in range(RUNS)]
        cells = (f"{statistics.median(it):.0f} ({min(it):.0f} to {max(it):.0f})" for it in zip(*runs, strict=True))
        print(f"| {name} |", " | ".join(cells), "|", flush=True)


if __name__ == "__main__":
    main()
