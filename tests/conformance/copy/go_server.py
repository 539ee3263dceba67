"""A model of a cluster of the Go server v0.8.7 behind a Service, with the habits that docs/moving-from-go.md names."""

import base64
import json
import random
import zlib
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl

NODES, COPIES = 5, 3
# The TTL of an item that has expired, but is still listed.
EXPIRED = -1
# A million times a longer TTL overflows Go's nanoseconds.
OVERFLOW_MS = 2**63 // 10**12


class GoCluster(ThreadingHTTPServer):
    request_queue_size = 64

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Connection)
        self.url = f"http://127.0.0.1:{self.server_port}"
        # The value and the TTL in milliseconds, by stored name.
        self.items = {}
        self.endpoints = range(NODES)
        self.lists_keys = True
        self.matches_max = 50_000


class Connection(BaseHTTPRequestHandler):
    protocol_version, wbufsize = "HTTP/1.1", -1

    def setup(self):
        super().setup()
        self.node = f"go-{random.choice(self.server.endpoints)}"

    def log_message(self, *_):
        pass

    def read(self, name):
        owners = [f"go-{(zlib.crc32(name.encode()) + place) % NODES}" for place in range(COPIES)]
        value, ttl_ms = self.server.items.get(name, (None, 0))
        if self.node not in owners:
            ttl_ms = abs(ttl_ms) * 10**6 if ttl_ms < OVERFLOW_MS else 0
        if value is None or ttl_ms == EXPIRED:
            return {"found": False}
        return {"found": True, "value": base64.b64encode(value).decode(), "owners": owners} | ({"ttl_ms": ttl_ms} if ttl_ms else {})

    def write(self, name, value, ttl_ms):
        self.server.items[name] = value, ttl_ms
        return {"stored": True}

    def page(self, query):
        names = sorted(name for name in self.server.items if name.startswith(query.get("q", "")))
        start = int(query.get("cursor", 0))
        end = start + int(query.get("limit", 100))
        return {"keys": names[start:end], "next_cursor": str(end) if end < len(names) else "",
                "total_matched": len(names), "truncated": len(names) > self.server.matches_max}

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
        answer = self.answer(path, dict(parse_qsl(query)), self.rfile.read(int(self.headers.get("Content-Length", 0))))
        body = json.dumps(answer | {"node": self.node}).encode()
        self.send_response(404 if "error" in answer else 200)
        self.send_header("Content-Length", len(body))
        self.end_headers()
        self.wfile.write(b"" if self.command == "HEAD" else body)

    do_GET = do_HEAD = do_POST = do_PUT = serve
