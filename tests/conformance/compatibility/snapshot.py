"""Fills a cluster with every kind of item, and reads them back in every protocol."""

import hashlib
import json
import random
import re
import shutil
import signal
import subprocess
import tempfile

from launch import cluster
from nodes import until

NODES = 3
SLOTS = {"HYPERCACHE_PLACEMENT": "slots"}
# The number of nodes and their settings, by the folder of their snapshots. The default placement must stay that of the older releases.
CLUSTERS = {
    "snapshot": (NODES, {}),
    "snapshot-slots": (NODES, SLOTS),
    "snapshot-zones": (6, SLOTS | {"zones": "abc"}),
    # Only the roster in the snapshots names the members that are no seeds.
    "snapshot-roster": (6, SLOTS | {"zones": "abc", "seeds": 3, "cores": 1}),
    "snapshot-two-copies": (3, {"HYPERCACHE_REPLICATION": "2"}),
    "snapshot-two-copies-slots": (4, SLOTS | {"HYPERCACHE_REPLICATION": "2"}),
}
# Long enough that the committed files never expire: 45 years.
TTL = "394200h"
SCRIPT = "return redis.call('GET', KEYS[1])"
LARGE = random.Random(1).randbytes(20_000)

# Target, value and headers.
PUTS = [
    *((f"/v1/cache/small-{number}", f"value {number}", {}) for number in range(100)),
    ("/v1/cache/empty", "", {}),
    ("/v1/cache/large", LARGE, {}),
    ("/v1/cache/%FF%00binary", b"\x00\xff", {}),
    ("/v1/cache/" + "k" * 1024, "longest key", {}),
    (f"/v1/cache/expiring?ttl={TTL}", "1", {}),
    (f"/v1/cache/stale?ttl=1ms&stale={TTL}", "1", {}),
    ("/v1/cache/typed", "<p>", {"Content-Type": "text/html", "Content-Encoding": "br"}),
    ("/v1/cache/lock?keep=true", "holder", {"If-None-Match": "*"}),
    ("/v1/cache/deleted", "1", {}),
    ("/v1/cache/tagged", "1", {"X-Cache-Tags": "later"}),
    ("/v1/cache/tagged-with-percent", "1", {"X-Cache-Tags": "50%25"}),
    ("/v1/cache/invalidated", "1", {"X-Cache-Tags": "hard"}),
    ("/v1/cache/made-stale", "1", {"X-Cache-Tags": "soft"}),
    ("/v1/cache/prefixed:1", "1", {}),
    ("/v1/ns/shop/cache/small-1", "in a namespace", {}),
    ("/v1/ns/cleared/cache/a", "1", {}),
]
CHANGES = [
    ("DELETE", "/v1/cache/deleted", None),
    ("POST", "/v1/cache/counter/add?by=41", None),
    ("POST", "/v1/invalidate", '{"tags":["hard"]}'),
    ("POST", "/v1/invalidate", '{"tags":["soft"],"soft":true}'),
    ("POST", "/v1/invalidate", '{"prefix":"prefixed:"}'),
    ("POST", "/v1/invalidate", '{"namespace":"cleared"}'),
]
# Together above the 16 KiB from which a collection is stored in pages.
MEMBERS = [f"{number:080}" for number in range(300)]
COLLECTIONS = [
    "HSET hash a 1 b two",
    "RPUSH list a b a",
    "SADD set a b 3",
    "ZADD sorted 1.5 a -inf b 1e300 c",
    "HSET large-hash " + " ".join(f"field-{number} {number}" for number in range(2000)),
    "SADD expiring-set a",
    "EXPIREAT expiring-set 3000000000",
    "RPUSH large-list " + " ".join(MEMBERS),
    "SADD large-set " + " ".join(MEMBERS),
    "ZADD large-sorted " + " ".join(f"{number % 7} {member}" for number, member in enumerate(MEMBERS)),
    # These reach the replicas as patches.
    "HDEL large-hash field-1000",
    "LSET large-list 150 changed",
    f"SREM large-set {MEMBERS[150]}",
    f"ZINCRBY large-sorted 0.5 {MEMBERS[150]}",
    "MSET {tag}a 1 {tag}b 2",
]
BITS = [
    "SETBIT bitmap 100 1",
    "BITFIELD bitmap SET u8 8 200",
    "SETBIT large-bitmap 200000 1",
    # This reaches the replicas as a patch.
    "SETBIT large-bitmap 70000 1",
    "PFADD sparse-counter a b c",
    "PFADD dense-counter " + " ".join(map(str, range(5000))),
]
BIT_KEYS = ["bitmap", "large-bitmap", "sparse-counter", "dense-counter"]
BIT_READS = [
    "BITFIELD_RO bitmap GET u8 8",
    "BITCOUNT large-bitmap",
    "BITPOS large-bitmap 1",
    "PFCOUNT sparse-counter",
    "PFCOUNT dense-counter",
    "PFADD sparse-counter a",
    "PFADD dense-counter 7",
]
COLLECTION_READS = [
    "HGETALL hash",
    "LRANGE list 0 -1",
    "SMISMEMBER set a b 3 c",
    "SCARD set",
    "ZRANGE sorted 0 -1 WITHSCORES",
    "HLEN large-hash",
    "HMGET large-hash field-0 field-1999",
    "PERSIST expiring-set",
    "SMEMBERS expiring-set",
    "EXISTS expired-0",
]
LARGE_READS = ["HGETALL large-hash", "LRANGE large-list 0 -1", "SMEMBERS large-set", "ZRANGE large-sorted 0 -1 WITHSCORES"]
HEADERS = ("Content-Type", "Content-Encoding", "X-Cache-Version", "X-Cache-Stale")


def write(binary, folder, count, backup, **settings):
    """Has a cluster of this binary leave its snapshot files in `folder`, and a backup in the file `backup`, if any."""
    settings |= {"HYPERCACHE_WRITE_CONSISTENCY": "ALL", "HYPERCACHE_SYNC_INTERVAL": "500ms"}
    with cluster(binary, count, HYPERCACHE_SNAPSHOT_DIR=str(folder), **settings) as nodes:
        node = nodes[0]
        for request in [("PUT", *put) for put in PUTS] + CHANGES:
            response, body = node.http("api", *request)
            assert response.status == 200, (request, body)
        assert node.redis("SET", "from-redis", "1") == "OK"
        assert node.redis("HMSET", "dotnet", "absexp", "-1", "sldexp", "-1", "data", "x") == "OK"
        assert node.redis("SCRIPT", "LOAD", SCRIPT) == hashlib.sha1(SCRIPT.encode()).hexdigest()
        assert node.memcached("set flagged 77 0 2\r\nhi") == ["STORED"]
        for command in COLLECTIONS + BITS:
            assert not str(node.redis(*command.split())).startswith("-"), command
        # The floors of the snapshot are what is left of these.
        for number in range(50):
            assert node.redis("SET", f"expired-{number}", "1", "PX", "1000") == "OK"
        if backup:
            copy(binary, node.url, backup)
        until("the floors have risen", lambda: all(is_swept(node) for node in nodes))
        stop(nodes)


def stop(nodes):
    for node in nodes:
        node.process.send_signal(signal.SIGTERM)
    assert [node.process.wait() for node in nodes] == [0] * len(nodes)


def is_swept(node):
    """Whether the node has forgotten the values that have expired."""
    counters = json.loads(node.http("mgmt", "GET", "/dist/metrics")[1])
    metrics = node.http("mgmt", "GET", "/metrics")[1].decode()
    expired = sum(map(float, re.findall(r"^hypercache_expired_items_total\S* (\S+)", metrics, re.MULTILINE)))
    return expired > 0 and counters["TombstonesOverdue"] == 0


def copy(binary, source, destination):
    subprocess.run([binary, "copy", "--quiet", source, destination], check=True, capture_output=True)


def restore(binary, backup):
    """What a new cluster answers after `hypercache copy` has filled it from a backup."""
    with cluster(binary, NODES, HYPERCACHE_WRITE_CONSISTENCY="ALL") as nodes:
        copy(binary, backup, nodes[0].url)
        # A backup has no versions: its items get new ones.
        return answers(nodes[-1], [name for name in HEADERS if name != "X-Cache-Version"])


def read(binary, folder, count, **settings):
    """What `count` nodes answer after starting from a copy of the files in `folder`."""
    with tempfile.TemporaryDirectory() as work:
        shutil.copytree(folder, work, dirs_exist_ok=True)
        with cluster(binary, count, HYPERCACHE_SNAPSHOT_DIR=work, **settings) as nodes:
            for node in nodes:
                assert '"snapshot restored"' in node.log.read_text(), node.log.read_text()
            found = answers(nodes[-1], HEADERS)
            # The rule matters only where nodes are more than copies.
            if count > int(settings.get("HYPERCACHE_REPLICATION", NODES)):
                found["partners"] = json.loads(nodes[-1].http("mgmt", "GET", "/cluster/partitions")[1])["partners"]
            return found


def answers(node, header_names):
    def get(target):
        response, body = node.http("api", "GET", target)
        if response.status != 200:
            return str(response.status)
        expires = "expires" if response.getheader("X-Cache-Expires-At") else "-"
        headers = (response.getheader(name, "-") for name in header_names)
        return " ".join([f"{len(body)} bytes", hashlib.sha256(body).hexdigest()[:16], expires, *headers])

    targets = [target.partition("?")[0] for target, _, _ in PUTS] + ["/v1/cache/counter"]
    found = {f"GET {target}": get(target) for target in targets}
    found["MGET"] = node.redis("MGET", "from-redis", "small-1", "deleted")
    found["HMGET"] = node.redis("HMGET", "dotnet", "absexp", "sldexp", "data")
    found["EVALSHA"] = node.redis("EVALSHA", hashlib.sha1(SCRIPT.encode()).hexdigest(), "1", "small-7")
    if node.redis("EXISTS", "set") == "1":
        found |= {command: node.redis(*command.split()) for command in COLLECTION_READS}
    if node.redis("EXISTS", "large-set") == "1":
        for command in LARGE_READS:
            words = node.redis(*command.split())
            found[command] = f"{len(words)} words {hashlib.sha256(' '.join(words).encode()).hexdigest()[:16]}"
        found["MGET of a hash tag"] = node.redis("MGET", "{tag}a", "{tag}b")
    if node.redis("EXISTS", "bitmap") == "1":
        found |= {f"GET {key}": get(f"/v1/cache/{key}") for key in BIT_KEYS}
        found |= {command: node.redis(*command.split()) for command in BIT_READS}
    found["memcached get"] = node.memcached("get flagged")
    found["INCR"] = node.redis("INCR", "counter")
    found["PUT of a held lock"] = node.http("api", "PUT", "/v1/cache/lock", "x", {"If-None-Match": "*"})[0].status
    node.http("api", "POST", "/v1/invalidate", '{"tags":["later","50%25"]}')
    found["after invalidating their tags"] = [get(f"/v1/cache/{key}") for key in ("tagged", "tagged-with-percent")]
    return found
