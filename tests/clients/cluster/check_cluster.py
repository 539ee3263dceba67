"""Redis Cluster and Sentinel clients on real nodes. Times are printed, and never asserted."""

import http.client
import os
import re
import signal
import ssl
import tempfile
import threading
import time
import unittest
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor
from itertools import count

import redis
from drivers import ALL_NAMES, NAMES, Driver, Failed, make_certificate
from nodes import API, GUARD_S, MANAGEMENT, REDIS, REDIS_CLUSTER, Cluster, until
from redis.backoff import NoBackoff
from redis.crc import key_slot
from redis.retry import Retry

TOKEN = "token-of-the-cluster-test"
SENTINEL_NAMES = [name for name in NAMES if name != "glide"]
KEYS = [f"key{number}" for number in range(40)]
# What docs/cluster-mode.md recommends.
RECOMMENDED = {"timeout_s": 2, "refresh_s": 5}
DEFAULTS = {"timeout_s": 0, "refresh_s": 0}


class SecureCluster(unittest.TestCase):
    """Five nodes of two cores under slots, with TLS and a token."""

    @classmethod
    def setUpClass(cls):
        work = cls.enterClassContext(tempfile.TemporaryDirectory())
        cls.certificate = f"{work}/tls.crt"
        settings = {
            "HYPERCACHE_PLACEMENT": "slots",
            "HYPERCACHE_AUTH_TOKEN": TOKEN,
            "HYPERCACHE_API_TLS_CERT": cls.certificate,
            "HYPERCACHE_API_TLS_KEY": f"{work}/tls.key",
            # A JVM loads its TLS code after it has connected.
            "HYPERCACHE_READ_TIMEOUT": "1m",
        }
        cls.cluster = Cluster(os.environ["NODE"], work, [2] * 5, redis_cluster=True, **settings)
        hosts = [cls.host(number) for number in range(1, 7)]
        cls.environment = make_certificate(work, hosts) | {"PASSWORD": TOKEN}
        cls.enterClassContext(cls.cluster)
        cls.connections = {}
        cls.await_map(cls.cluster.processes)

    @classmethod
    def host(cls, number):
        return f"{cls.cluster.network}.{number}"

    @classmethod
    def start(cls, name, **options):
        return cls.enterClassContext(Driver(name, cls.cluster.address(1, REDIS_CLUSTER), cls.environment, **options))

    @classmethod
    def redis(cls, number, port):
        key = (cls.cluster.processes[number].pid, port)
        if key not in cls.connections:
            options = {"password": TOKEN, "ssl": True, "ssl_ca_certs": cls.certificate, "decode_responses": True}
            client = redis.Redis(cls.host(number), port, socket_timeout=GUARD_S, retry=Retry(NoBackoff(), 0), **options)
            cls.connections[key] = cls.enterClassContext(client)
        return cls.connections[key]

    @classmethod
    def slots(cls, number):
        """A node's map: the first and last slot, host and port of each range."""
        entries = cls.redis(number, REDIS_CLUSTER).execute_command("CLUSTER", "SLOTS")
        return [(first, last, *shard[:2]) for first, last, shard in entries]

    @classmethod
    def await_map(cls, numbers):
        """Waits until each of these nodes announces the cores of all of them, and no others. Returns the seconds."""
        shards = {(cls.host(number), REDIS_CLUSTER + 1 + core) for number in numbers for core in range(2)}
        began = time.monotonic()
        until(f"the map has {list(numbers)}", lambda: all({entry[2:] for entry in cls.slots(number)} == shards for number in numbers))
        return time.monotonic() - began

    def http(self, connection, method, path, body=None):
        try:
            connection.request(method, path, body, {"Authorization": f"Bearer {TOKEN}"})
            response = connection.getresponse()
            self.assertEqual(response.status, 200, path)
            return response.read().decode()
        finally:
            connection.close()


class Commands(SecureCluster):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.clients = [cls.start(name) for name in NAMES]

    def for_each_client(self, check):
        for client in self.clients:
            with self.subTest(client.name):
                self.plain = self.redis(2, REDIS)
                self.plain.flushall()
                check(client)

    def test_all_ports_share_one_key_space(self):
        def api(method, key, body=None):
            context = ssl.create_default_context(cafile=self.certificate)
            connection = http.client.HTTPSConnection(self.cluster.address(3, API), timeout=GUARD_S, context=context)
            return self.http(connection, method, f"/v1/cache/{key}", body)

        def check(client):
            self.assertEqual(client("get", "a"), ["none"])
            client("set", "a", 1)
            self.assertEqual(self.plain.incr("a"), 2)
            self.assertEqual(client("incr", "a"), ["3"])
            self.assertEqual(api("GET", "a"), "3")
            api("PUT", "b", "by-http")
            self.assertEqual(client("get", "b"), ["by-http"])

        self.for_each_client(check)

    def test_mget_and_del_cross_slots(self):
        def check(client):
            self.plain.mset({key: key for key in KEYS})
            self.assertEqual(client("mget", *KEYS, "missing"), [*KEYS, "none"])
            client("del", *KEYS[1:])
            self.assertEqual(self.plain.exists(*KEYS), 1)

        self.for_each_client(check)

    def test_pipelines_keep_their_order(self):
        def check(client):
            self.assertEqual(client("pipeline", *["{tag}a", "{tag}b"] * 2), ["1", "1", "2", "2"])
            # ioredis refuses a pipeline for several shards.
            if client.name != "ioredis":
                self.assertEqual(client("pipeline", *KEYS * 2), ["1"] * len(KEYS) + ["2"] * len(KEYS))

        self.for_each_client(check)

    def test_transactions_and_scripts_run(self):
        def check(client):
            self.plain.script_flush()
            for key in KEYS[:8]:
                self.assertEqual(client("multi", key), ["1", "2"])
                self.assertEqual(client("evalsha", key), ["12"])

        self.for_each_client(check)

    def test_messages_arrive(self):
        def check(client):
            for command in ("publish", "spublish"):
                for channel in KEYS[:2]:
                    self.assertEqual(client(command, f"{client.name}-{command}-{channel}"), ["hello"])

        self.for_each_client(check)

    def test_scan_lists_each_key_once(self):
        def check(client):
            self.plain.mset(dict.fromkeys(KEYS, 1))
            self.assertCountEqual(client("scan"), KEYS)

        self.for_each_client(check)

    def test_dbsize_counts_each_key_once(self):
        def check(client):
            self.plain.mset(dict.fromkeys(KEYS, 1))
            self.assertEqual(client("dbsize"), [str(len(KEYS))])

        self.for_each_client(check)

    def test_flushall_removes_all_keys(self):
        def check(client):
            self.plain.mset(dict.fromkeys(KEYS, 1))
            client("flushall")
            self.assertEqual(self.plain.exists(*KEYS), 0)

        self.for_each_client(check)

    def test_sentinel_clients_use_tls(self):
        for name in SENTINEL_NAMES:
            with self.subTest(name), Driver(name, self.cluster.address(1, REDIS), self.environment, "sentinel") as client:
                client("set", "writer", name)
                self.assertEqual(self.redis(2, REDIS).get("writer"), name)

    if "rueidis" in NAMES:

        def test_the_cache_of_rueidis_follows_writes(self):
            client = self.clients[NAMES.index("rueidis")]
            for value in ("old", "new"):
                self.redis(2, REDIS).mset(dict.fromkeys(KEYS, value))
                for key in KEYS:
                    until(f"{key} is cached as {value}", lambda key=key, hit=[value, "true"]: client("cached", key) == hit)


class WithoutRouting(unittest.TestCase):
    def check(self, names, mode, port, placement, password=None):
        work = self.enterContext(tempfile.TemporaryDirectory())
        settings = {"HYPERCACHE_PLACEMENT": placement} | ({"HYPERCACHE_AUTH_TOKEN": password} if password else {})
        cluster = self.enterContext(Cluster(os.environ["NODE"], work, [2, 1], redis_cluster=mode == "cluster", **settings))
        plain = self.enterContext(redis.Redis(*cluster.address(2, REDIS).split(":"), password=password, socket_timeout=GUARD_S))
        for name in names:
            with self.subTest(name), Driver(name, cluster.address(1, port), password and {"PASSWORD": password}, mode) as client:
                for key in KEYS[:8]:
                    client("set", key, name)
                self.assertEqual(plain.mget(KEYS[:8]), [name.encode()] * 8)

    def test_cluster_clients_write_under_hash(self):
        self.check(NAMES, "cluster", REDIS_CLUSTER, "hash")

    def test_sentinel_clients_write_under_hash(self):
        self.check(SENTINEL_NAMES, "sentinel", REDIS, "hash")

    def test_sentinel_clients_write_with_a_password(self):
        self.check(SENTINEL_NAMES, "sentinel", REDIS, "hash", TOKEN)

    def test_sentinel_clients_write_under_slots(self):
        self.check(SENTINEL_NAMES, "sentinel", REDIS, "slots")

    if "redisson" in ALL_NAMES:

        def test_redisson_uses_sentinel_with_a_password(self):
            """It sends Sentinel a configured password only if a PING needs one."""
            for settings, options in [({}, {"RESOLVER": "1"}), ({"HYPERCACHE_SENTINEL_ANONYMOUS": "true"}, {})]:
                with (
                    self.subTest(settings | options),
                    tempfile.TemporaryDirectory() as work,
                    Cluster(os.environ["NODE"], work, [1] * 3, HYPERCACHE_AUTH_TOKEN=TOKEN, **settings) as cluster,
                    Driver("redisson", cluster.address(1, REDIS), options | {"PASSWORD": TOKEN}, "sentinel") as client,
                ):
                    self.assertEqual(client("pipeline", "counter", "counter"), ["1", "2"])


class Application:
    """Increments counters through one client, alone and in pipelines, and remembers what it was told."""

    PAUSE_S = 0.2
    # It has recovered after this many requests in a row that succeed without waiting for a timeout.
    STREAK, PROMPT_S = 4, 0.9

    def __init__(self, client, recommended):
        self.client, self.recommended = client, recommended
        self.name = f"{client.name}/{'recommended' if recommended else 'default'}"
        self.acknowledged = defaultdict(list)
        self.turns = count()
        self.errors, self.reordered = [], []
        # For each request, when it was sent, or None if it was slow or failed.
        self.prompt = []

    def recovery_s(self, fault):
        """How long after that moment it had recovered, or None."""
        sent = [began for began in self.prompt if began is None or began > fault]
        streaks = (sent[first : first + self.STREAK] for first in range(len(sent) - self.STREAK + 1))
        return next((streak[0] - fault for streak in streaks if all(streak)), None)

    def run(self, tags, stop):
        while not stop.wait(self.PAUSE_S):
            turn, began = next(self.turns), time.monotonic()
            key = f"{{{tags[turn % len(tags)]}}}{self.name}"
            try:
                words = ("pipeline", key, key) if turn % 3 == 2 else ("incr", key)
                if turn % 6 == 1 and self.client.name == "glide":
                    words = ("multi", key)
                # Some clients wait for a frozen node for ever.
                values = list(map(int, self.client(*words, guard_s=4 * GUARD_S)))
                self.acknowledged[key] += sorted(values)
                if values != sorted(values):
                    self.reordered.append(words[0])
                self.prompt.append(began if time.monotonic() < began + self.PROMPT_S else None)
            except Failed as error:
                self.errors.append(error)
                self.prompt.append(None)


class Faults(SecureCluster):
    # Of these reads, at most one may hop.
    SAMPLE = 101
    # How long a node stays away at least, to see which clients recover on their defaults.
    ABSENCE_S = 10

    def setUp(self):
        self.fresh_keys = (f"fresh{number}" for number in count())
        self.applications = [
            Application(client, options is RECOMMENDED)
            for options in (RECOMMENDED, DEFAULTS)
            for client in [self.start(name, **options) for name in NAMES]
        ]

    def routes(self, numbers):
        routes = Counter()
        for number in numbers:
            connection = http.client.HTTPConnection(self.cluster.address(number, MANAGEMENT), timeout=GUARD_S)
            page = self.http(connection, "GET", "/metrics")
            for route, requests in re.findall(r'^hypercache_redis_cluster_requests_total\{.*route="(\w+)".*\} (\d+)', page, re.M):
                routes[route] += int(requests)
        return routes

    def await_direct(self, applications, numbers):
        """Waits until under 1 % of each client's reads hop. The keys are new each time: following redirects is not enough."""
        began = time.monotonic()
        for application in applications:
            while True:
                before = self.routes(numbers)
                try:
                    for _ in range(self.SAMPLE):
                        application.client("get", next(self.fresh_keys))
                except Failed as error:
                    application.errors.append(error)
                routes = self.routes(numbers) - before
                if routes["direct"] >= self.SAMPLE and routes.total() - routes["direct"] <= 1:
                    break
                waited = time.monotonic() - began
                self.assertLess(waited, GUARD_S, f"{application.name} hops: {dict(routes)} {application.errors[-1:]}")
            began = time.monotonic()

    def under_traffic(self, tags, fault):
        stop = threading.Event()
        with ThreadPoolExecutor(len(self.applications)) as pool:
            running = [pool.submit(application.run, tags, stop) for application in self.applications]
            try:
                fault()
            finally:
                stop.set()
        for application in running:
            application.result()

    def conclude(self, phase, allowed, node_was_down=False):
        """Checks the routes and counters of the healthy cluster, and the kinds of errors since the last call."""
        print(f"{phase}:", flush=True)
        with self.subTest(phase, check="routes"):
            self.await_map(self.cluster.processes)
            self.await_direct(self.applications, self.cluster.processes)
        for application in self.applications:
            errors, application.errors = application.errors, []
            if errors:
                print(f"  {application.name}: {dict(Counter(error.kind for error in errors))}, first: {errors[0]!s:.160}")
            with self.subTest(phase, check="errors", client=application.name):
                self.assertEqual([str(error) for error in errors if error.kind not in allowed], [])
            with self.subTest(phase, check="pipelines keep their order", client=application.name):
                reordered, application.reordered = application.reordered, []
                # Without a connection to a shard, glide sends each command of a batch to a random one, unless it is atomic.
                if node_was_down and application.client.name == "glide":
                    print(f"  {application.name}: {reordered.count('pipeline')} batches were reordered")
                    reordered = [command for command in reordered if command != "pipeline"]
                self.assertEqual(reordered, [])
            with self.subTest(phase, check="no increment is lost", client=application.name):
                for key, values in application.acknowledged.items():
                    self.assertEqual(values, sorted(set(values)), f"{key} went back")
                    self.assertGreaterEqual(int(self.redis(1, REDIS).incrby(key, 0)), max(values, default=0), key)

    def lose(self, victim, how, mend, stuck=None):
        """Takes a node away while all clients increment its keys, until those with the recommended settings avoid it."""
        others = [number for number in self.cluster.processes if number != victim]
        ranges = [range(first, last + 1) for first, last, host, _ in self.slots(1) if host == self.host(victim)]
        tags = [key for key in KEYS if any(key_slot(key.encode()) in slots for slots in ranges)]
        recommended = [it for it in self.applications if it.recommended and it.client.name != stuck]

        def fault():
            began = time.monotonic()
            until("clients are served", lambda: all(application.recovery_s(began) for application in recommended))
            how()
            began = time.monotonic()
            try:
                print(f"n{victim} left the map after {self.await_map(others):.1f} s")
                until("clients recover", lambda: all(application.recovery_s(began) for application in recommended))
                until("the absence is over", lambda: time.monotonic() > began + self.ABSENCE_S)
            finally:
                for application in self.applications:
                    after = application.recovery_s(began)
                    print(f"  {application.name}: {f'recovered after {after:.1f} s' if after else 'has not recovered'}")
                print(f"  n{victim} returns after {time.monotonic() - began:.1f} s", flush=True)
                mend()
            self.cluster.await_ready(victim)
            self.await_map(self.cluster.processes)

        self.under_traffic(tags, fault)

    def test_clients_outlast_faults(self):
        cluster = self.cluster
        self.conclude("healthy", ["connection"])

        self.under_traffic(KEYS, lambda: (cluster.add(2), self.await_map(cluster.processes)))
        self.conclude("a node was added", ["connection"])

        def restart_all():
            for number in list(cluster.processes):
                cluster.replace(number, cluster.binary)
                self.await_map(cluster.processes)

        self.under_traffic(KEYS, restart_all)
        self.conclude("all nodes were restarted", ["connection"], node_was_down=True)

        self.lose(2, lambda: cluster.kill(2), lambda: cluster.start(2))
        self.conclude("a node was killed", ["connection", "reply"], node_was_down=True)

        send = cluster.processes[3].send_signal
        # glide asks the frozen node for the topology too, and no setting limits that wait.
        self.lose(3, lambda: send(signal.SIGSTOP), lambda: send(signal.SIGCONT), stuck="glide")
        self.conclude("a node was frozen", ["connection", "reply"])
