"""Generated HTTP requests with awkward keys and values get the bytes that the last release sends, except for the digits of times and versions."""

import base64
import json
import os
import random
import re
import socket
import tempfile
import unittest
from urllib.parse import quote_from_bytes

from nodes import API, GUARD_S, REDIS, Cluster
from protocols import Redis

NODE, RELEASE = os.environ["NODE"], os.environ["RELEASE"]
SEED, REQUESTS = int(os.environ.get("HC_SEED", 1)), 3000
PIECES = [b"a", b"key:1", b'"', b"\\", b"/", b"\0", b"\n", b"\x1f", b"\x7f", b" ", b"%", b"<&>", "é\u2028😀".encode(), b"\xff", b"\xf0\x9f", b"x" * 40]
# Around the lengths at which base64 changes its padding or its instructions, and values are shared.
SIZES = [*range(5), *range(46, 52), 100, *range(126, 132), 1000, 16383, 16384, 70_000]
PAIRS = [
    "ttl=2h", "ttl=0", "ttl=", "%74tl=2h", "ttl=x", "stale=1h", "keep=1", "by=-7", "by=+3", "by=%2B3", "by=9223372036854775807",
    "initial=-9223372036854775808", "min=0", "max=5", "by", "max=%zz", "", "=", "_=a=b", "t=%", "q=a+b",
]
VARYING = re.compile(
    rb'(?:Date|ETag|X-Cache-(?:Version|Lease|Last-Updated|Ttl-Ms|Expires-At)): [^\r]*|version"?[: ]\d+|"(?:expires_at|last_updated)":"[^"]*|"base64","ttl_ms":\d+'
)


def masked(response):
    return VARYING.sub(lambda it: re.sub(rb"\w", b"0", it[0]) if it[0].startswith(b"Date") else re.sub(rb"\d", b"0", it[0]), response)


class Requests(random.Random):
    def __init__(self, seed):
        super().__init__(seed)
        self.keys = [b"".join(self.choices(PIECES, k=self.randrange(1, 5))) for _ in range(40)] + [b"", b"hash", b"k" * 1024, b"k" * 1025]

    def value(self):
        return self.choice([b"12", self.randbytes(self.choice(SIZES)), self.randbytes(self.choice(SIZES))])

    def text(self):
        return self.choice(self.keys).decode(errors="surrogateescape")

    def item(self):
        encoded = self.choice([base64.b64encode, base64.b64encode, base64.urlsafe_b64encode, base64.encodebytes])(self.value()).decode()
        at = self.randrange(len(encoded) + 1)
        damaged = encoded[:at] + self.choice("=*é ") + encoded[at:]
        value = self.choice([{"value": self.text()}, *({"value": it, "value_encoding": "base64"} for it in (encoded, encoded, damaged))])
        more = self.choice([{}, {"ttl_ms": 7_200_000}, {"if_absent": True}, {"if_version": 1}, {"ttl": 5}, {"tags": [self.text()]}])
        return {"key": self.text(), **value, **more}

    def batch(self):
        verb, count = self.choice(["get", "get", "put", "put", "delete"]), self.choice([0, 1, 3, 20])
        body = {"items": [self.item() for _ in range(count)]} if verb == "put" else {"keys": [self.text() for _ in range(count)]}
        depth = self.choice([0, 0, 0, 31, 32])
        body["other"] = json.loads("[" * depth + json.dumps('\\"[[{\\') + "]" * depth)
        text = json.dumps(body).encode()
        return "POST", f"batch/{verb}", [], text[: self.randrange(len(text))] if self.random() < 0.1 else text

    def on_key(self):
        key = quote_from_bytes(self.choice(self.keys), safe="")
        query = "?" + "&".join(self.choices(PAIRS, k=self.choice([0, 1, 1, 3])))
        condition = self.choice([[], [], ["If-None-Match: *"], ['If-Match: "1"']])
        accept = self.choice([[], ["Accept: application/json"], ["Accept: application/json, */*"], ["Accept: application/json;q=0"]])
        return self.choice([
            ("GET", key, accept, b""),
            ("GET", key, accept, b""),
            ("HEAD", key, accept, b""),
            ("PUT", key + query, condition + self.choice([[], ["Content-Type: text/html"]]), self.value()),
            ("POST", f"{key}/add{query}", condition, b""),
            ("POST", f"{key}/{self.choice(['append', 'prepend'])}", condition, b"3"),
            self.choice([("PATCH", key + query, [], b""), ("DELETE", key, condition, b"")]),
        ])

    def next(self):
        method, below, fields, body = self.batch() if self.random() < 0.25 else self.on_key()
        traced = [f"traceparent: {self.randbytes(8).hex()}", f"X-Request-Id: {self.choice(['abc', 'a c', 'a:c'])}"]
        fields = ["Host: c", *fields, *self.choice([[], traced, traced, ["Connection: keep-alive"]]), f"Content-Length: {len(body)}"]
        path = self.choice(["/v1/cache/", "/v1/cache/", "/v1/ns/shop/cache/"]) + below
        return "\r\n".join([f"{method} {path} HTTP/1.1", *fields, "", ""]).encode() + body


class Responses(unittest.TestCase):
    def connect(self, binary):
        work = self.enterContext(tempfile.TemporaryDirectory())
        # The owners are then the same in both clusters, and in the same order.
        cluster = self.enterContext(Cluster(binary, work, [2, 1], HYPERCACHE_PLACEMENT="hash", HYPERCACHE_MEMORY_LIMIT="256MiB"))
        with Redis(cluster.address(1, REDIS)) as client:
            client("HSET", "hash", "field", "value")
        host, port = cluster.address(1, API).split(":")
        return self.enterContext(self.enterContext(socket.create_connection((host, port), GUARD_S)).makefile("rwb"))

    def exchange(self, stream, request):
        stream.write(request)
        stream.flush()
        head = b"".join(iter(lambda: stream.readline() or b"\r\n", b"\r\n"))
        length = int(re.search(rb"Content-Length: (\d+)", head)[1])
        return masked(head + (b"" if request.startswith(b"HEAD") else stream.read(length)))

    def test_responses_are_those_of_the_last_release(self):
        release, node = self.connect(RELEASE), self.connect(NODE)
        requests, statuses = Requests(SEED), set()
        for number in range(REQUESTS):
            request = requests.next()
            expected = self.exchange(release, request)
            self.assertEqual(expected, self.exchange(node, request), f"request {number} of seed {SEED}: {request[:300]}")
            statuses.add(int(expected.split()[1]))
        self.assertEqual({200, 400, 404, 409, 412}, statuses)
