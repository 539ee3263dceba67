"""A model of a cluster of the Go server v0.8.7 behind a Service. Each connection reaches some node.

- A read restarts a TTL before it reports it. A node that is no owner reports a million times as much, or none.
- An expired key is still listed, and a read of it deletes every key.
- A body above 4 MiB gets 100 Continue and then 413, and is not read.
- A node that cannot ask an owner says that the key is missing. It cannot if the name, escaped once more, exceeds 4 KiB.
- A write gets 500 until the loss of its first owner is noticed.
"""

import base64
import json
import random
import re
import threading
import zlib
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, quote

NODES, COPIES = 5, 3
# The TTL of an item that has expired, but is still listed.
EXPIRED = -1
# A million times a longer TTL overflows Go's nanoseconds.
OVERFLOW_MS = 2**63 // 10**12
BODY_BYTES_MAX, HEAD_BYTES_MAX = 4 << 20, 4 << 10
LOST_OWNER = {"error": "do request: connection refused", "code": "INTERNAL"}


def pattern_of(query):
    """A query is a prefix, or else a glob as in Go's path.Match. Of classes, only those of one character are known."""
    if not re.search(r"[*?\[]", query):
        return re.compile(re.escape(query) + ".*", re.DOTALL)
    parts = re.findall(r"\[\\(.)\]|\\(.)|(.)", query, re.DOTALL)
    wildcards = {"*": "[^/]*", "?": "[^/]"}
    return re.compile("".join(wildcards.get(bare) or re.escape(single + escaped + bare) for single, escaped, bare in parts))


class GoCluster(ThreadingHTTPServer):
    request_queue_size = 64

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Connection)
        self.url = f"http://127.0.0.1:{self.server_port}"
        # The value and the TTL in milliseconds, by stored name.
        self.items = {}
        self.endpoints = range(NODES)
        self.lists_keys = True
        # The nodes that do not answer a listing.
        self.silent = []
        self.matches_max = 50_000
        self.lock = threading.Lock()
        # Time passes only with requests. A TTL counts from the item's last use, or else from 0.
        self.now_ms, self.request_ms, self.used_ms = 0, 0, {}
        # The names of all reads.
        self.reads = []
        # How many writes fail before a lost owner is noticed.
        self.failing_writes = 0
        # What other clients do meanwhile. It gets the parameters of each request.
        self.before_request = lambda query: None


class Connection(BaseHTTPRequestHandler):
    protocol_version, wbufsize = "HTTP/1.1", -1

    def setup(self):
        super().setup()
        self.node = f"go-{random.choice(self.server.endpoints)}"

    def log_message(self, *_):
        pass

    def handle_expect_100(self):
        super().handle_expect_100()
        self.wfile.flush()
        return True

    def read(self, name):
        cluster = self.server
        cluster.reads.append(name)
        owners = [f"go-{(zlib.crc32(name.encode()) + place) % NODES}" for place in range(COPIES)]
        if name not in cluster.items or self.node not in owners and len(quote(name, safe="")) > HEAD_BYTES_MAX:
            return {"found": False}
        value, ttl_ms = cluster.items[name]
        if ttl_ms and cluster.now_ms > cluster.used_ms.get(name, 0) + ttl_ms:
            cluster.items.clear()
            return {"found": False}
        cluster.used_ms[name] = cluster.now_ms
        if self.node not in owners:
            ttl_ms = ttl_ms * 10**6 if ttl_ms < OVERFLOW_MS else 0
        return {"found": True, "value": base64.b64encode(value).decode(), "owners": owners} | ({"ttl_ms": ttl_ms} if ttl_ms else {})

    def write(self, name, value, ttl_ms):
        if self.server.failing_writes:
            self.server.failing_writes -= 1
            return LOST_OWNER
        self.server.items[name], self.server.used_ms[name] = (value, ttl_ms), self.server.now_ms
        return {"stored": True}

    def page(self, query):
        names = sorted(filter(pattern_of(query.get("q", "")).fullmatch, self.server.items))
        start = int(query.get("cursor", 0))
        end = start + int(query.get("limit", 100))
        return {"keys": names[start:end], "next_cursor": str(end) if end < len(names) else "",
                "total_matched": len(names), "truncated": len(names) > self.server.matches_max, "partial_nodes": self.server.silent}

    def answer(self, path, query, body):
        match self.command, path.removeprefix("/v1/cache/").split("/"):
            case "GET", ["keys"] if self.server.lists_keys:
                return self.page(query)
            case "POST", ["batch", "get"]:
                return {"results": [self.read(name) for name in json.loads(body)["keys"]]}
            case "POST", ["batch", "put"]:
                return {"results": [self.write(it["key"], base64.b64decode(it["value"]), it["ttl_ms"]) for it in json.loads(body)["items"]]}
            case "PUT", [name]:
                return self.write(name, body, int(query.get("ttl", "0").removesuffix("ms")))
            case "GET" | "HEAD", [name]:
                return item if (item := self.read(name))["found"] else {"error": "key not found"}
        return {"error": "Not Found"}

    def serve(self):
        path, _, query = self.path.partition("?")
        size = int(self.headers.get("Content-Length", 0))
        if size > BODY_BYTES_MAX or len(self.requestline) + len(str(self.headers)) > HEAD_BYTES_MAX:
            self.close_connection = True
            status, answer = 413 if size > BODY_BYTES_MAX else 431, {}
        else:
            request, parameters = self.rfile.read(size), dict(parse_qsl(query))
            self.server.before_request(parameters)
            with self.server.lock:
                self.server.now_ms += self.server.request_ms
                answer = self.answer(path, parameters, request)
            status = 500 if answer is LOST_OWNER else 404 if "error" in answer else 200
        body = json.dumps(answer | {"node": self.node}).encode()
        self.send_response(status)
        self.send_header("Content-Length", len(body))
        self.end_headers()
        self.wfile.write(b"" if self.command == "HEAD" else body)

    do_GET = do_HEAD = do_POST = do_PUT = serve
