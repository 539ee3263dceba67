"""A full cluster under load, and what an operator does to it."""

import contextlib
import functools
import json
import os
import re
import subprocess
import tempfile
import unittest
from pathlib import Path

import load
import nodes
from nodes import API, GUARD_S, MANAGEMENT, REDIS, Cluster
from protocols import Redis, ask_http

NODE = os.environ["NODE"]
SETTINGS = {
    "HYPERCACHE_MEMORY_LIMIT": "16MiB",
    "HYPERCACHE_RELOAD_INTERVAL": "50ms",
    "HYPERCACHE_GOSSIP_INTERVAL": "200ms",
    "HYPERCACHE_DROP_GRACE": "1s",
}
VALUE = b"v" * 60_000
# A quarter more than six nodes of 16 MiB hold.
KEYS = [f"fill-{number}" for number in range(700)]
# Owners hear of each other's victims two ticks late, and a copy to the smaller nodes is over by then.
LARGER = {"memory_limit": "64MiB", "keys": [f"fill-{number}" for number in range(4 * len(KEYS))]}
# Each question costs a debug build milliseconds.
until = functools.partial(nodes.until, pause_s=0.1)


class Site(Cluster):
    """Six nodes in three zones. `endpoints` are those to which the Service sends clients, who show `token` and use `tls`."""

    def __init__(self, work, binary=NODE, zones="abc", groups=None, cores=1, **settings):
        super().__init__(binary, work, [cores] * 6, groups, zones=zones, seeds=5, **SETTINGS)
        self.configure(**settings)
        self.endpoints, self.token, self.tls, self.allowed, self.clients, self.keys = [], None, None, (), [], []

    def configure(self, **settings):
        """For the nodes that start from now on. None removes a setting, and `{n}` is the node's number."""
        given = self.settings | {f"HYPERCACHE_{name.upper()}": value for name, value in settings.items()}
        self.settings = {name: str(value) for name, value in given.items() if value is not None}

    def environment(self, number):
        return {name: value.format(n=number) for name, value in super().environment(number).items()}

    def ask(self, number, method, path, port=MANAGEMENT, status=200):
        headers = {"Authorization": f"Bearer {self.token}"} if self.token else {}
        response = ask_http(self.address(number, port), method, path, None, headers)
        assert response.status == status, (path, response.status, response.body)
        return response.body.decode()

    def report(self, number, path):
        return json.loads(self.ask(number, "GET", f"/{path}"))

    def field(self, number, name):
        return self.report(number, "dist/metrics")[name]

    def metric(self, number, name):
        return sum(map(float, re.findall(rf"(?m)^hypercache_{name}(?:{{.*}})? (\S+)$", self.ask(number, "GET", "/metrics"))))

    def url(self, number=1):
        return f"http://{self.address(number, API)}"

    def command(self, *words, codes=(0,), **options):
        """What a command of the binary prints."""
        options.setdefault("env", {"HYPERCACHE_TOKEN": self.token} if self.token else {})
        ran = subprocess.run([NODE, *words], capture_output=True, timeout=GUARD_S, **options)
        assert ran.returncode in codes, (words, ran.returncode, ran.stdout[-500:], ran.stderr)
        return ran.stdout

    def status(self, number=1):
        return self.command("status", "--url", self.page(number), codes=(0, 1)).decode()

    def redis(self, *requests):
        """The replies, as they were sent."""
        login = [("AUTH", self.token)] if self.token else []
        with Redis(self.address(self.endpoints[0], REDIS), self.tls) as client:
            return client.pipeline([*login, *requests])[len(login) :]

    def write(self, keys, database=0):
        for at in range(0, len(keys), 10):
            replies = set(self.redis(("SELECT", database), *(("SET", key, VALUE) for key in keys[at : at + 10])))
            assert replies == {b"+OK\r\n"}, replies

    def present(self, keys):
        replies = self.redis(*(("STRLEN", key) for key in keys))
        assert set(replies) <= {b":0\r\n", b":%d\r\n" % len(VALUE)}, set(replies)
        return [key for key, reply in zip(keys, replies, strict=True) if reply != b":0\r\n"]

    def fill(self, keys=KEYS):
        self.write(keys)
        until("nodes evict", lambda: any(self.metric(it, "evicted_items_total") for it in self.processes))
        for number in self.processes:
            until(f"n{number} is full", lambda it=number: self.metric(it, "store_bytes") > 0.8 * self.metric(it, "memory_limit_bytes"))
        # A key that one owner has evicted is about to go on all, so only those count that three nodes serve.
        self.keys = keys
        for _ in range(3):
            self.endpoints = self.endpoints[1:] + self.endpoints[:1]
            self.keys = self.present(self.keys)
        assert len(self.keys) > len(keys) / 2, len(self.keys)

    def withdraw(self, *numbers):
        self.endpoints = [it for it in self.endpoints if it not in numbers]

    def await_ready(self, number, serves=True):
        super().await_ready(number)
        if serves:
            self.endpoints = sorted({*self.endpoints, number})

    def await_log(self, number, text):
        until(f"n{number} logs: {text}", lambda: text in self.log(number).read_text())

    def crash(self, *numbers):
        self.withdraw(*numbers)
        for number in numbers:
            self.kill(number)

    def stop(self, *numbers):
        self.withdraw(*numbers)
        for number in numbers:
            self.processes[number].terminate()
        for number in numbers:
            assert self.processes[number].wait(GUARD_S) == 0, self.log(number).read_text()[-700:]
            del self.processes[number]

    def bring_up(self, *numbers):
        self.cores = self.cores[:1] * max(len(self.cores), *numbers)
        for number in numbers:
            self.start(number)
        for number in numbers:
            self.await_ready(number)

    def roll(self, **settings):
        """Restarts each node in turn, from the last, as a StatefulSet does."""
        self.configure(**settings)
        self.command("--check-config", env=self.environment(1), executable=self.binary)
        for number in sorted(self.processes, reverse=True):
            self.stop(number)
            self.bring_up(number)

    def settle(self):
        """The manual's checks that the running nodes are one whole cluster."""

        def is_whole():
            fields = [self.report(it, "dist/metrics") for it in self.processes]
            seen = {(it["MembersAlive"], it["RosterEpoch"], it["RosterChanging"], it["PartitionsMissing"]) for it in fields}
            owners = set(self.report(self.endpoints[0], "cluster/rebalance")["owners"])
            return seen == {(len(fields), fields[0]["RosterEpoch"], 0, 0)} and owners == {f"n{it}" for it in self.processes}

        until("the cluster is whole", is_whole)

    def start_load(self):
        self.clients = [load.Client(self, it) for it in (load.Http, load.Redis, load.Memcached)]
        for client in self.clients:
            client.start()
        self.go_on(1)

    def stop_load(self):
        clients, self.clients = self.clients, []
        for client in clients:
            client.stop.set()
        for client in clients:
            client.join()
        failures = [it for client in clients for it in client.failures]
        assert not failures, f"{len(failures)} failures, first {failures[:5]}"

    def go_on(self, rounds=None):
        """Waits until each client has made so many whole rounds, by default one on each node."""
        wanted = {it: it.rounds + 1 + (rounds or len(self.endpoints)) for it in self.clients}
        until("the clients go on", lambda: all(it.rounds >= wanted[it] for it in wanted))

    @contextlib.contextmanager
    def allowing(self, *failures):
        """For what the manual says that clients may meet: "errors", "misses", "old values" or "connections" that fail."""
        self.allowed = failures
        yield
        self.go_on(1)
        self.allowed = ()


class Runbook(unittest.TestCase):
    def setUp(self):
        self.work = Path(self.enterContext(tempfile.TemporaryDirectory()))

    @contextlib.contextmanager
    def full_cluster(self, token=None, tls=None, keeps=0.95, keys=KEYS, **options):
        """Afterwards it must be whole and have that share of its keys, and no request may have failed.

        Where keys must go, the share varies with timing, so `keeps` lies ten points below the median of the printed shares.
        tests/simulation/full_grace.rs has the tight bounds."""
        site = Site(self.work, **options)
        site.token, site.tls = token, tls
        with site:
            # The node that is no seed can be ready before it has its whole share.
            site.settle()
            site.fill(keys)
            try:
                site.start_load()
                yield site
                site.settle()
                site.go_on()
            finally:
                site.stop_load()
            kept = len(site.present(site.keys)) / len(site.keys)
            print(f"{self.id()} has kept {kept:.1%} of the keys", flush=True)
            self.assertGreaterEqual(kept, keeps)
