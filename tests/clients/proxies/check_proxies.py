"""HTTP clients behind real proxies."""

import gzip
import itertools
import os
import subprocess
import tempfile
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pages
from nodes import API, MANAGEMENT, PEERS, Cluster, listens, running, until
from protocols import ask_http

NODE = os.environ["NODE"]
# The last byte of the proxy's address.
PROXY = 200
CLIENTS = 4
# More than a proxy's buffer.
LARGE = b"v" * 100_000


class Proxied(unittest.TestCase):
    def setUp(self):
        self.work = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.cluster = self.enterContext(Cluster(NODE, self.work, [1] * 3))
        self.address = self.cluster.address(PROXY, API)

    def recipe(self, language):
        text = pages.fenced("docs/http.md", language).replace("port 8081", f"port {MANAGEMENT}")
        for number in range(3):
            text = text.replace(f"node-{number}:8080", self.cluster.address(number + 1, API))
        return text

    def start(self, *command):
        log = self.work / "proxy.log"
        proxy = self.enterContext(running(command, stdout=subprocess.DEVNULL, stderr=self.enterContext(open(log, "w"))))
        until(f"{command[0]} listens", lambda: proxy.poll() is not None or listens(self.address))
        self.assertIsNone(proxy.poll(), log.read_text())

    def ask(self, *request):
        return ask_http(self.address, *request)

    def expect(self, status, *request):
        response = self.ask(*request)
        self.assertEqual(response.status, status, (request[:2], response.body))
        return response


class Recipe:
    def test_draining_node_refuses_no_write(self):
        self.start_proxy()
        self.assertEqual(ask_http(self.cluster.address(1, PEERS), "POST", "/dist/drain").status, 200)
        self.write_in_every_way()

    def write_in_every_way(self):
        for count in range(1, 7):
            self.assertIn(b'"value":%d,' % count, self.expect(200, "POST", "/v1/cache/n/add?by=1").body)
            self.expect(200, "PUT", "/v1/cache/large", LARGE)
            self.expect(200, "PATCH", "/v1/cache/large?ttl=1h")
            self.expect(200, "POST", "/v1/invalidate", '{"tags":["t"]}')

    def test_rolling_restart_fails_no_request(self):
        self.start_proxy()
        stop = threading.Event()

        def use(key):
            for step in itertools.count():
                self.expect(200, "PUT", key, str(step))
                self.assertEqual(self.expect(200, "GET", key, None, {"X-Cache-Consistency": "QUORUM"}).body, b"%d" % step)
                self.expect(200, "DELETE", key)
                if stop.wait(0.005):
                    return step

        with ThreadPoolExecutor(CLIENTS) as pool:
            clients = [pool.submit(use, f"/v1/cache/a%2F%2F{number}") for number in range(CLIENTS)]
            try:
                for number in self.cluster.processes:
                    self.cluster.replace(number, NODE)
                    until(f"the proxy uses n{number} again", lambda it=number: self.answering_node() == f"n{it}")
            finally:
                stop.set()
            self.assertTrue(all(client.result() > 0 for client in clients))

    def answering_node(self):
        self.expect(200, "PUT", "/v1/cache/probe", "1")
        return self.expect(200, "HEAD", "/v1/cache/probe").getheader("X-Cache-Node")

    def test_compressed_etag_is_a_condition(self):
        self.start_proxy(compresses=True)
        self.expect(200, "PUT", "/v1/cache/page", LARGE, {"Content-Type": "text/html"})
        page = self.expect(200, "GET", "/v1/cache/page", None, {"Accept-Encoding": "gzip"})
        self.assertEqual(gzip.decompress(page.body), LARGE)
        self.assertEqual(page.getheader("ETag"), f'W/"{page.getheader("X-Cache-Version")}"')
        for status in (200, 412):
            self.expect(status, "PUT", "/v1/cache/page", "new", {"If-Match": page.getheader("ETag")})


class Nginx(Recipe, Proxied):
    def start_proxy(self, compresses=False):
        recipe = self.recipe("nginx").replace("listen 80;", f"listen {self.address};")
        folders = "".join(f"{it}_temp_path {self.work}/{it};" for it in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
        (self.work / "nginx.conf").write_text(
            f"daemon off; master_process off; pid {self.work}/pid; events {{}}"
            f"http {{ access_log off; gzip {'on' if compresses else 'off'}; {folders} {recipe} }}"
        )
        self.start("nginx", "-e", self.work / "nginx.log", "-c", self.work / "nginx.conf")

    def test_starting_node_fails_no_request(self):
        self.cluster.processes[1].terminate()
        self.cluster.processes[1].wait()
        # Its seeds never answer.
        seeds = ",".join(f"absent{it}@{self.cluster.address(100 + it, PEERS)}" for it in range(3))
        stray = {"HYPERCACHE_SEEDS": seeds, "HYPERCACHE_DIST_ADDR": self.cluster.address(99, PEERS)}
        self.enterContext(running([NODE], env=self.cluster.environment(1) | stray, stderr=subprocess.DEVNULL))
        until("it listens", lambda: listens(self.cluster.address(1, API)))
        self.assertEqual(ask_http(self.cluster.address(1, API), "GET", "/v1/cache/k").status, 503)
        self.start_proxy()
        self.write_in_every_way()


class HAProxy(Recipe, Proxied):
    def start_proxy(self, compresses=False):
        recipe = self.recipe("haproxy").replace("bind :80", f"bind {self.address}")
        (self.work / "haproxy.cfg").write_text("global\n    maxconn 400\n" + recipe + "    compression algo gzip\n" * compresses)
        self.start("haproxy", "-q", "-f", self.work / "haproxy.cfg")


class Varnish(Proxied):
    """With its built-in rules."""

    def setUp(self):
        super().setUp()
        backend, state = self.cluster.address(1, API), self.work / "varnish"
        self.start("varnishd", "-F", "-j", "none", "-n", state, "-T", "none", "-s", "malloc,16m", "-a", self.address, "-b", backend)

    def test_reads_follow_writes_and_deletes(self):
        self.expect(404, "GET", "/v1/cache/k")
        for value in (b"1", b"2"):
            self.expect(200, "PUT", "/v1/cache/k", value)
            self.assertEqual(self.expect(200, "GET", "/v1/cache/k").body, value)
            self.assertIn(b'"value_encoding"', self.expect(200, "GET", "/v1/cache/k", None, {"Accept": "application/json"}).body)
            self.assertIn(b'"k"', self.expect(200, "GET", "/v1/cache/keys").body)
        self.expect(200, "DELETE", "/v1/cache/k")
        self.expect(404, "GET", "/v1/cache/k")
        self.assertNotIn(b'"k"', self.expect(200, "GET", "/v1/cache/keys").body)

    def test_one_client_gets_the_lease(self):
        self.expect(200, "PUT", "/v1/cache/stale", "1", {"X-Cache-Tags": "t"})
        self.expect(200, "POST", "/v1/invalidate", '{"tags":["t"],"soft":true}')
        for status, key in ((404, "missing"), (200, "stale")):
            leases = [self.expect(status, "GET", f"/v1/cache/{key}?lease=1m").getheader("X-Cache-Lease") for _ in range(3)]
            self.assertEqual([bool(lease) for lease in leases], [True, False, False], key)
