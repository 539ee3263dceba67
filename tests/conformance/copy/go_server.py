"""A model of a cluster of the Go server v0.8.7: its client and management Services, and the peer port of each node.

- An expired key is still listed, and a client's read of it deletes every key.
- The peer port gives out a node's own replica, expired or not, and restarts no TTL. It has the clients' token.
- A listing has U+FFFD in place of each byte that is not UTF-8.
- A body above 4 MiB gets 100 Continue and then 413, and is not read. A head above 4 KiB gets 431.
- A write gets 500 until the loss of its first owner is noticed.
"""

import base64
import contextlib
import json
import re
import threading
import zlib
from datetime import datetime, timedelta, timezone
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import NamedTuple
from urllib.parse import parse_qsl

NODES, COPIES, SHARDS = 5, 3, 8
BODY_BYTES_MAX, HEAD_BYTES_MAX = 4 << 20, 4 << 10
LOST_OWNER = {"error": "do request: connection refused", "code": "INTERNAL"}
NO_ROUTE = {"error": "Not Found"}
ZONE = timezone(timedelta(hours=5, minutes=30))


class Item(NamedTuple):
    """The TTL counts from the last use. Both times are those of GoCluster.now_ms."""

    value: bytes
    ttl_ms: int = 0
    used_ms: int = 0
    written_ms: int = 0


EXPIRED = Item(b"v", ttl_ms=1000, used_ms=-2000, written_ms=-2000)


def owners(name):
    return [(zlib.crc32(name.encode(errors="surrogateescape")) + place) % NODES for place in range(COPIES)]


def shard_of(name):
    return zlib.adler32(name.encode(errors="surrogateescape")) % SHARDS


def spelt(names):
    return [re.sub("[\udc80-\udcff]", "\ufffd", name) for name in names]


def pattern_of(query):
    """A query is a prefix, or else a glob as in Go's path.Match. Of classes, only those of one character are known."""
    if not re.search(r"[*?\[]", query):
        return re.compile(re.escape(query) + ".*", re.DOTALL)
    parts = re.findall(r"\[\\(.)\]|\\(.)|(.)", query, re.DOTALL)
    wildcards = {"*": "[^/]*", "?": "[^/]"}
    return re.compile("".join(wildcards.get(bare) or re.escape(single + escaped + bare) for single, escaped, bare in parts))


class GoCluster(contextlib.ExitStack):
    def __init__(self):
        super().__init__()
        # By stored name, in which a surrogate stands for a byte that is not UTF-8.
        self.items = {}
        # By name and node, where a node differs from `items`. None stands for a replica that it lacks.
        self.replicas = {}
        self.token = None
        self.lists_keys = True
        self.matches_max = 50_000
        self.lock = threading.Lock()
        # For clients, time passes only with requests.
        self.started, self.now_ms, self.request_ms = datetime.now(ZONE), 0, 0
        # The names that clients have read.
        self.reads = []
        # How many writes fail before a lost owner is noticed.
        self.failing_writes = 0
        # What other clients do meanwhile. It gets the path and the parameters of each request.
        self.before_request = lambda path, query: None
        self.url = f"http://{self.listen(Clients)}"
        self.management_url = f"http://{self.listen(Management)}"
        self.addresses = [self.listen(Peer, node) for node in range(NODES)]

    def listen(self, handler, node=None):
        server = self.enter_context(Listener(("127.0.0.1", 0), handler))
        server.cluster, server.node = self, node
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        self.callback(server.shutdown)
        return f"127.0.0.1:{server.server_port}"

    def replica(self, name, node):
        return self.replicas.get((name, node), self.items.get(name) if node in owners(name) else None)

    def time(self, at_ms):
        return (self.started + timedelta(milliseconds=at_ms)).isoformat()


class Listener(ThreadingHTTPServer):
    request_queue_size = 64


class Connection(BaseHTTPRequestHandler):
    protocol_version, wbufsize = "HTTP/1.1", -1

    def setup(self):
        super().setup()
        self.cluster = self.server.cluster

    def log_message(self, *_):
        pass

    def handle_expect_100(self):
        super().handle_expect_100()
        self.wfile.flush()
        return True

    def serve(self):
        path, _, query = self.path.partition("?")
        size = int(self.headers.get("Content-Length", 0))
        if size > BODY_BYTES_MAX or len(self.requestline) + len(str(self.headers)) > HEAD_BYTES_MAX:
            self.close_connection = True
            status, answer = 413 if size > BODY_BYTES_MAX else 431, {}
        elif self.cluster.token and self.headers.get("Authorization") != f"Bearer {self.cluster.token}":
            status, answer = 401, {"error": "unauthorized"}
        else:
            request, parameters = self.rfile.read(size), dict(parse_qsl(query))
            self.cluster.before_request(path, parameters)
            with self.cluster.lock:
                self.cluster.now_ms += self.cluster.request_ms
                answer = self.answer(path, parameters, request)
            status = 500 if answer is LOST_OWNER else 404 if "error" in answer else 200
        body = json.dumps(answer).encode()
        self.send_response(status)
        self.send_header("Content-Length", len(body))
        if self.close_connection:
            self.send_header("Connection", "close")
        self.end_headers()
        self.wfile.write(b"" if self.command == "HEAD" else body)

    do_GET = do_HEAD = do_POST = do_PUT = serve


class Clients(Connection):
    def read(self, name):
        cluster = self.cluster
        cluster.reads.append(name)
        item = cluster.items.get(name)
        if item and item.ttl_ms and cluster.now_ms > item.used_ms + item.ttl_ms:
            cluster.items.clear()
        if name not in cluster.items:
            return {"found": False}
        return {"found": True, "value": base64.b64encode(item.value).decode(), "ttl_ms": item.ttl_ms}

    def write(self, name, value, ttl_ms):
        cluster = self.cluster
        if cluster.failing_writes:
            cluster.failing_writes -= 1
            return LOST_OWNER
        cluster.items[name] = Item(value, ttl_ms, cluster.now_ms, cluster.now_ms)
        return {"stored": True}

    def page(self, query):
        names = sorted(filter(pattern_of(query.get("q", "")).fullmatch, self.cluster.items))
        start = int(query.get("cursor", 0))
        end = start + int(query.get("limit", 100))
        return {"keys": spelt(names[start:end]), "next_cursor": str(end) if end < len(names) else "",
                "total_matched": len(names), "truncated": len(names) > self.cluster.matches_max}

    def answer(self, path, query, body):
        match self.command, path.removeprefix("/v1/cache/").split("/"):
            case "GET", ["keys"] if self.cluster.lists_keys:
                return self.page(query)
            case "POST", ["batch", "get"]:
                return {"results": [self.read(name) for name in json.loads(body)["keys"]]}
            case "POST", ["batch", "put"]:
                return {"results": [self.write(it["key"], base64.b64decode(it["value"]), it["ttl_ms"]) for it in json.loads(body)["items"]]}
            case "PUT", [name]:
                return self.write(name, body, int(query.get("ttl", "0").removesuffix("ms")))
            case "GET" | "HEAD", [name]:
                return item if (item := self.read(name))["found"] else {"error": "key not found"}
        return NO_ROUTE


class Management(Connection):
    def answer(self, path, _query, _body):
        members = [{"ID": f"go-{node}", "Address": address, "State": "alive"} for node, address in enumerate(self.cluster.addresses)]
        return {"replication": COPIES, "members": members} if path == "/cluster/members" else NO_ROUTE


class Peer(Connection):
    def get(self, name):
        cluster = self.cluster
        if not (item := cluster.replica(name, self.server.node)):
            return {"found": False}
        # Go counts nanoseconds in 64 bits, which wrap around.
        ttl_ns = (item.ttl_ms * 10**6 + 2**63) % 2**64 - 2**63
        return {"found": True, "item": {"Key": name, "Value": base64.b64encode(item.value).decode(), "Expiration": ttl_ns, "Version": 0,
                                        "LastAccess": cluster.time(item.used_ms), "LastUpdated": cluster.time(item.written_ms)}}

    def shard(self, number, pattern):
        names = [name for name in self.cluster.items if shard_of(name) == number and self.cluster.replica(name, self.server.node)]
        return {"keys": spelt(filter(pattern.fullmatch, names)), "next_cursor": str(number + 1) if number + 1 < SHARDS else ""}

    def answer(self, path, query, _body):
        match path:
            case "/internal/get":
                return self.get(query["key"])
            case "/internal/keys":
                return self.shard(int(query.get("cursor", 0)), pattern_of(query.get("q", "")))
        return NO_ROUTE
