"""Copies from and to a node behind a proxy that has only the Go server's routes, as docs/moving-from-go.md says."""

import threading
from contextlib import closing
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from common import Check, path, url
from nodes import API, GUARD_S
from protocols import exchange

# The Go server has /cluster/members only on its management port.
ROUTES = ("/healthz", "/v1/cache/", "/v1/owners/", "/v1/me")


class Proxy(BaseHTTPRequestHandler):
    def forward(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        target = self.path if self.path.startswith(ROUTES) else "/unknown"
        with closing(HTTPConnection(self.server.node, timeout=GUARD_S)) as node:
            response = exchange(node, self.command, target, body, dict(self.headers))
        self.send_response_only(response.status)
        for name, value in response.getheaders():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(response.body)

    protocol_version = "HTTP/1.1"
    do_GET = do_HEAD = do_POST = do_PUT = forward


class GoServer(Check):
    def test_keys_and_ttls_go_there_and_back(self) -> None:
        old, new = self.cluster(1), self.cluster(1)
        proxy = self.enterContext(ThreadingHTTPServer(("127.0.0.1", 0), Proxy))
        proxy.node = old.address(1, API)
        threading.Thread(target=proxy.serve_forever).start()
        self.addCleanup(proxy.shutdown)
        urls = {old: f"http://127.0.0.1:{proxy.server_port}", new: url(new)}
        for key, source, destination in (b"there", old, new), (b"back", new, old):
            self.client(source).ask("PUT", path(key) + "?ttl=1h", b"\xff")
            self.assertEqual(self.copy(urls[source], urls[destination])["copied"], 1)
            self.assertEqual(self.client(destination).get(key), b"\xff")
            self.assertGreater(self.client(destination).ttl_ms(key), 3_000_000)
