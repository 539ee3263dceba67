"""Pipelines of HTTP requests, each written as `METHOD TARGET [HEADER:VALUE...][; BODY]`."""

import http.client
import json
import re
import time
from datetime import datetime
from typing import BinaryIO

from kinds import Kind, Protocol, in_turn, mixes, one_of
from nodes import API
from protocols import send


def encode(request: str) -> str:
    head, _, body = request.partition("; ")
    method, target, *headers = head.split()
    return "\r\n".join([f"{method} /v1/cache/{target} HTTP/1.1", "Host: cache", f"Content-Length: {len(body)}", *headers, "", body])


def shown(name: str, value: object) -> str:
    """A header or a field of JSON, without the time that has passed."""
    if isinstance(value, dict):
        value = " ".join(shown(*it) for it in value.items())
    elif re.search("version|etag", name):
        value = "cas=" + str(value).strip('"')
    elif name == "error":
        value = re.sub(r"version (?=\d)", "cas=", value)
    elif re.search("expires.at|last.updated", name):
        value = round(int(datetime.fromisoformat(value).timestamp() - time.time()), -3)
    elif re.search("ttl.ms", name):
        value = round(int(value), -6)
    return f"{name}:{value}"


def read_response(stream: BinaryIO, request: str) -> str:
    status = stream.readline().decode().strip()
    if not status:
        raise ConnectionError("the server has closed the connection")
    headers = {name.lower(): value for name, value in http.client.parse_headers(stream).items()}
    headers.pop("date", None)
    body = b"" if request.startswith("HEAD") or " 304 " in status else stream.read(int(headers.pop("content-length", 0)))
    is_json = body and "json" in headers.get("content-type", "")
    return " ".join([status, shown("headers", headers), shown("body", json.loads(body) if is_json else body)])


def exchange(stream: BinaryIO, requests: list[str]) -> list[str]:
    send(stream, "".join(map(encode, requests)).encode())
    return [read_response(stream, request) for request in requests]


HTTP = Protocol("http", API, exchange, ["GET <key>"])
SETUP = "PUT <key>; 7"
CHANGES = one_of("""POST <key>/add?by=<n> | POST <key>/add?by=-<n>&min=0 | POST <key>/add?by=1&max=20 | POST <key>/append; <n>
    POST <key>/prepend; <n> | PUT <key> If-None-Match:*; <i> | PUT <key> If-Match:*; <i> | PUT <key> If-Match:"<cas>"; <i>
    DELETE <key> If-Match:*""")

KINDS = [
    Kind(HTTP, "value: PUT and GET", SETUP, in_turn("PUT <key>; <i> | GET <key>")),
    *mixes(HTTP, "value", SETUP, CHANGES, {
        "reads": one_of('GET <key> | HEAD <key> | GET <key> Accept:application/json | GET <key> If-None-Match:"<cas>"'),
        "quorum reads": one_of("GET <key> X-Cache-Consistency:QUORUM"),
        "linearizable reads": one_of("GET <key> X-Cache-Consistency:LINEARIZABLE"),
        "plain writes": one_of("PUT <key>; <i> | PUT <key>?ttl=<ttl>s; <i> | PUT <key> Content-Type:text/plain; word | DELETE <key>"),
        "TTLs": one_of("PATCH <key>?ttl=<ttl>s | PATCH <key>?ttl=0"),
    }),
]
