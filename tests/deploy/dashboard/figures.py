"""Known traffic of every kind, and what Prometheus, INFO, `status` and `top` say of it."""

import contextlib
import http.client
import json
import re
import subprocess

from nodes import API, GUARD_S, MANAGEMENT, MEMCACHED, REDIS
from protocols import Redis, ask_http, ask_memcached, exchange

SCRIPT = "redis.call('GET', KEYS[1]) redis.call('GET', KEYS[2]) redis.call('INCR', KEYS[1])"
AGENT = "<b>shop/1.0"
# Of one round: its hits and misses, and the keys that expire.
HITS, MISSES, BRIEF = 16, 10, 1
# These two stay.
KEYS = 2


class Traffic(contextlib.AbstractContextManager):
    """Each round has the same reads, and writes that count as none."""

    def __init__(self, cluster):
        self.cluster, self.rounds = cluster, 0
        self.redis = Redis(cluster.address(2, REDIS))
        self.http = http.client.HTTPConnection(cluster.address(3, API), timeout=GUARD_S)
        self.redis("MSET", "session", "s", "count", 0)

    def __exit__(self, *_):
        self.redis.__exit__()
        self.http.close()

    def round(self):
        self.rounds += 1
        self.redis.pipeline([("MSET", "session", "s", "count", 0), ("INCR", "count"), ("SET", f"brief:{self.rounds}", "v", "PX", 500)])
        for key in "session", "missing:user":
            self.redis("EXPIRE", key, 3600)
            for request in ("GET", key), ("GETEX", key, "EX", 3600), ("MGET", "count", key), ("EVAL", SCRIPT, 2, "count", key):
                self.redis(*request)
            for one, other in (("GET", key), ("EXPIRE", key, 3600)), (("GET", key), ("INCR", "count")), (("GET", key), ("GET", "count")):
                self.redis.pipeline([("MULTI",), one, other, ("EXEC",)])
            for request in f"get {key}", f"gat 3600 {key}":
                ask_memcached(self.cluster.address(1, MEMCACHED), request)
            exchange(self.http, "GET", f"/v1/cache/{key}", None, {"User-Agent": AGENT})

    def flood(self, count):
        """Writes more to database 1 than its quota takes."""
        with Redis(self.cluster.address(2, REDIS)) as redis:
            redis("SELECT", 1)
            for first in range(0, count, 50):
                redis.pipeline([("SET", f"page:{it}", "p" * 4000) for it in range(first, first + 50)])

    def flooded_keys(self):
        with Redis(self.cluster.address(2, REDIS)) as redis:
            return int(redis.pipeline([("SELECT", 1), ("DBSIZE",)])[1][1:])


def total(texts, pattern):
    return sum(int(found) for text in texts for found in re.findall(pattern, text, re.MULTILINE))


def of_prometheus(cluster):
    texts = [ask_http(cluster.address(it, MANAGEMENT), "GET", "/metrics").body.decode() for it in cluster.processes]
    names = {"hits": "hits_total", "reads": "gets_total", "keys": "keys", "evicted": "evicted_keys_total", "expired": "expired_keys_total"}
    return {name: total(texts, rf"^hypercache_{metric}(?:{{.*}})? (\d+)") for name, metric in names.items()}


def of_info(cluster):
    texts = []
    for number in cluster.processes:
        with Redis(cluster.address(number, REDIS)) as redis:
            texts.append(redis("INFO").decode())
    names = {"hits": "keyspace_hits", "reads": "keyspace_(?:hits|misses)", "evicted": "evicted_keys", "expired": "expired_keys"}
    return {name: total(texts, rf"^{field}:(\d+)") for name, field in names.items()}


def command(cluster, name):
    ran = subprocess.run([cluster.binary, name, "--json", cluster.address(1, MANAGEMENT)], env={}, capture_output=True, check=False)
    return json.loads(ran.stdout)


def of_status(cluster):
    status = command(cluster, "status")
    members = [it["figures"] for it in cluster.report(1, "cluster/status")["members"]]
    reads = {"hits": sum(it["hits"] for it in members), "reads": sum(it["gets"] for it in members)}
    return reads | {"keys": status["keys"], "evicted": status["evicted_keys"], "expired": status["expired_keys"]}


def of_dashboard(cluster):
    """The counters whose growth the page shows."""
    stats = cluster.report(1, "cluster/stats")
    cores = [core for it in stats["members"] for core in it["report"]["stats"]["cores"]]
    names = {"hits": "hits", "reads": "gets", "evicted": "evicted_keys", "expired": "expired_keys"}
    return {name: sum(it[field] for it in cores) for name, field in names.items()} | {"keys": stats["keys"]["count"]}
