"""Fills a cluster with every kind of item, and reads them back in every protocol."""

import hashlib
import random
import shutil
import signal
import tempfile

from launch import cluster

NODES = 3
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
HEADERS = ("Content-Type", "Content-Encoding", "X-Cache-Version", "X-Cache-Stale")


def write(binary, folder):
    """Has a cluster of this binary leave its snapshot files in `folder`."""
    with cluster(binary, NODES, HYPERCACHE_SNAPSHOT_DIR=str(folder), HYPERCACHE_WRITE_CONSISTENCY="ALL") as nodes:
        node = nodes[0]
        for request in [("PUT", *put) for put in PUTS] + CHANGES:
            response, body = node.http("api", *request)
            assert response.status == 200, (request, body)
        assert node.redis("SET", "from-redis", "1") == "OK"
        assert node.redis("HMSET", "dotnet", "absexp", "-1", "sldexp", "-1", "data", "x") == "OK"
        assert node.redis("SCRIPT", "LOAD", SCRIPT) == hashlib.sha1(SCRIPT.encode()).hexdigest()
        assert node.memcached("set flagged 77 0 2\r\nhi") == ["STORED"]
        for node in nodes:
            node.process.send_signal(signal.SIGTERM)
        assert [node.process.wait() for node in nodes] == [0] * NODES


def read(binary, folder, count, **settings):
    """What `count` nodes answer after starting from a copy of the files in `folder`."""
    with tempfile.TemporaryDirectory() as copy:
        shutil.copytree(folder, copy, dirs_exist_ok=True)
        with cluster(binary, count, HYPERCACHE_SNAPSHOT_DIR=copy, **settings) as nodes:
            for node in nodes:
                assert '"snapshot restored"' in node.log.read_text(), node.log.read_text()
            return answers(nodes[-1])


def answers(node):
    def get(target):
        response, body = node.http("api", "GET", target)
        if response.status != 200:
            return str(response.status)
        expires = "expires" if response.getheader("X-Cache-Expires-At") else "-"
        headers = (response.getheader(name, "-") for name in HEADERS)
        return " ".join([f"{len(body)} bytes", hashlib.sha256(body).hexdigest()[:16], expires, *headers])

    targets = [target.partition("?")[0] for target, _, _ in PUTS] + ["/v1/cache/counter"]
    found = {f"GET {target}": get(target) for target in targets}
    found["MGET"] = node.redis("MGET", "from-redis", "small-1", "deleted")
    found["HMGET"] = node.redis("HMGET", "dotnet", "absexp", "sldexp", "data")
    found["EVALSHA"] = node.redis("EVALSHA", hashlib.sha1(SCRIPT.encode()).hexdigest(), "1", "small-7")
    found["memcached get"] = node.memcached("get flagged")
    found["INCR"] = node.redis("INCR", "counter")
    found["PUT of a held lock"] = node.http("api", "PUT", "/v1/cache/lock", "x", {"If-None-Match": "*"})[0].status
    node.http("api", "POST", "/v1/invalidate", '{"tags":["later","50%25"]}')
    found["after invalidating their tags"] = [get(f"/v1/cache/{key}") for key in ("tagged", "tagged-with-percent")]
    return found
