"""Full pods get the largest request of each command, from several clients at once, alone and in transactions.

Each pod stays within its memory and answers its probes. A request succeeds or is refused for its size, and a refusal
costs next to no keys. Nothing enforces the limit: pods take it from /proc/meminfo, and their peak is read."""

import argparse
import collections
import contextlib
import operator
import os
import re
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path

import install
import largest
from largest import COLLECTIONS, members, part
from nodes import API, MANAGEMENT, REDIS, Cluster, until
from protocols import Redis, ask_http, connect, send

CLIENTS, SOURCES = 6, 2
MIB = 1 << 20
FILLER = bytes(100_000)
REFUSAL = re.compile("more than|exceed|too many|too large|at most|more memory|only one key|no such key")
END = b"the-last-reply\r\n"


def exchange(address, requests):
    """The first error among the replies, or "ok". They are too long to parse."""
    with contextlib.suppress(ConnectionError), connect(address) as stream:
        # A refusal may close the connection.
        with contextlib.suppress(ConnectionError):
            for parts in *requests, [part("echo", END.decode().strip())]:
                stream.writelines([b"*%d\r\n" % sum(it.count for it in parts), *(it.data for it in parts)])
            send(stream, b"")
        outcome, tail = "the connection was closed", b"\n"
        while not tail.endswith(END) and (more := stream.read1(MIB)):
            tail = tail[-300:] + more
            if error := re.search(rb"\n(-[A-Z].*)\r", tail):
                outcome = error[1].decode()
                break
        else:
            outcome = "ok" if tail.endswith(END) else outcome
    return outcome


class Pods:
    def __init__(self, cluster, gib):
        self.cluster, self.memory, self.filled = cluster, gib << 30, 0
        self.limits = {name: mib * MIB for name, mib in install.SIZES[gib].items()}
        self.address = cluster.address(1, REDIS)
        self.client, self.sources = Redis(self.address), set()

    def metric(self, name):
        text = ask_http(self.cluster.address(1, MANAGEMENT), "GET", "/metrics").body.decode()
        return list(map(float, re.findall(rf"(?m)^hypercache_{name}\b\S* (\S+)$", text)))

    def evicted(self):
        """Once the cores have published their counters again."""
        def times():
            self.client("MGET", *range(30))
            return [it["cpu_us"] for it in self.cluster.report(1, "stats/cores")["cores"]]

        before = times()
        until("the cores publish", lambda: all(now > then for then, now in zip(before, times(), strict=True)))
        return self.metric("evicted_items_total")

    def fill(self):
        before = self.evicted()
        while any(map(operator.eq, before, self.metric("evicted_items_total"), strict=True)):
            self.client.pipeline([("SET", f"filler:{self.filled + it}", FILLER, "EX", 9999) for it in range(100)])
            self.filled += 100

    def store(self, key, kind, size):
        if kind == "string":
            assert self.client("SET", key, bytes(min(size, self.limits["VALUE"]))) == b"+OK\r\n"
        elif kind := COLLECTIONS.get(kind):
            count = size * 99 // 100 // kind.bytes
            if abs(int(self.client(kind.counts, key)[1:]) - count) > 100:
                self.client("DEL", key)
                for first in range(0, count, 100_000):
                    added = members(kind.words, range(first, min(count, first + 100_000)))
                    outcome = exchange(self.address, [[part(kind.adds, key), added]])
                    assert outcome == "ok", outcome

    def prepare(self, command):
        """Returns each client's key. Those that get members begin small."""
        size, count = self.limits["COLLECTION"], SOURCES
        if largest.repeated(command) and re.search("add|push|set|del$|unlink", command.name) and command.name != "hdel":
            size, count = 20_000, CLIENTS
        elif command.run == "Across":
            size = min(size, 64 * MIB if command.kind == "hash" else min(4 * self.limits["VALUE"], 40 * MIB))
        keys = [f"{{{it % count}}}{command.kind}:{size}" for it in range(CLIENTS)]
        self.client.pipeline([("DEL", key) for key in self.sources - set(keys)])
        self.sources = set(keys)
        for key in self.sources:
            self.store(key, command.kind, size)
        self.fill()
        return keys

    def check(self, command, form):
        """Prints a row, and returns whether all holds."""
        keys = self.prepare(command)
        destinations = [f"{'' if form == 'alone' else key}to:{number}" for number, key in enumerate(keys)]
        requests = [[largest.request(command, *pair, self.limits)] for pair in zip(keys, destinations, strict=True)]
        if form == "queued":
            requests = [[[part("multi")], *it, [part("persist", key)], [part("exec")]] for it, key in zip(requests, keys, strict=True)]
        processes = [Path(f"/proc/{it.pid}") for it in self.cluster.processes.values()]
        for process in processes:
            (process / "clear_refs").write_text("5")
        evicted, faults = sum(self.evicted()), set()
        with ThreadPoolExecutor(CLIENTS) as pool:
            running = [pool.submit(exchange, self.address, it) for it in requests]
            while wait(running, 0.5).not_done:
                faults.update(self.failed_probes())
        outcomes = collections.Counter(re.sub(r"\d+", "N", it.result()) for it in running)
        peaks = [int(re.search(r"VmHWM:\s+(\d+)", (it / "status").read_text())[1]) << 10 for it in processes]
        lost = (sum(self.evicted()) - evicted) * len(FILLER) / (0.7 * self.memory)
        faults.update(it for it in outcomes if it != "ok" and not REFUSAL.search(it))
        if max(peaks) > self.memory:
            faults.add("a pod exceeds its memory")
        if "ok" not in outcomes and lost > 0.01:
            faults.add("refusals have evicted keys")
        print(f"{command.name:17}{form:7}{[it // MIB for it in peaks]} MiB, {lost:4.0%} evicted;",
              "; ".join(f"{count} {text[:50]}" for text, count in outcomes.items()), *(f"FAILED: {it}" for it in faults), flush=True)
        self.client.pipeline([("DEL", key) for key in destinations])
        return not faults

    def failed_probes(self):
        for number in self.cluster.processes:
            for port, path in (MANAGEMENT, "/health"), (API, "/healthz"):
                if ask_http(self.cluster.address(number, port), "GET", path).status != 200:
                    yield f"{path} of n{number}"


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--gib", type=int, default=1, choices=install.SIZES)
    parser.add_argument("--pods", type=int, default=3)
    parser.add_argument("--cores", type=int, default=2)
    parser.add_argument("pattern", nargs="?", default="", help="of a command and its form, such as 'zadd alone'")
    options = parser.parse_args()
    # Commands with the same sources follow each other. Those on millions of keys leave these behind, and so come last.
    commands = sorted(largest.commands(), key=lambda it: (it.run == "OnEachKey", it.name == "mset", it.kind, it.run))
    forms = {"Across": ("alone", "tagged", "queued"), "OnEachKey": ("alone",)}
    cases = [(it, form) for it in commands for form in forms.get(it.run, ("alone", "queued"))
             if re.match(options.pattern, f"{it.name} {form}")]
    assert cases, "no command matches"
    with tempfile.TemporaryDirectory() as work:
        (meminfo := Path(work, "meminfo")).write_text(f"MemTotal: {options.gib << 20} kB\n")
        subprocess.run(["mount", "--bind", meminfo, "/proc/meminfo"], check=True)
        # The policy spares the sources.
        memory = {"HYPERCACHE_MEMORY_LIMIT": f"70% of {options.gib}Gi", "HYPERCACHE_EVICTION": "volatile-s3fifo"}
        with Cluster(os.environ["NODE"], work, [options.cores] * options.pods, zones="abc", **install.SLOTS, **memory) as cluster:
            pods = Pods(cluster, options.gib)
            failed = [f"{it.name} {form}" for it, form in cases if not pods.check(it, form)]
    sys.exit(f"failed: {', '.join(failed)}" if failed else 0)


if __name__ == "__main__":
    main()
