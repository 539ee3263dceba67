"""Runs a command against full nodes behind a round-robin proxy: with_full_cluster.py NODE COMMAND ARGUMENT…

The nodes are filled to their memory limit first, and evict all the while. They get the HYPERCACHE_ variables of this
process, and otherwise those of install.py. API, REDIS and MEMCACHED give the command the proxy's host:port.

A POST to the URL in CRASH kills the next node, waits until the others have given it up, starts it again, and answers
when it is ready.
"""

import http.server
import itertools
import json
import os
import re
import subprocess
import sys
import tempfile
import threading

from install import NODES, OPTIONS
from nodes import MANAGEMENT, MEMCACHED, until
from protocols import ask_http, connect, send
from service import PROXY, behind_proxy, environment

MEMORY_LIMIT = "16MiB"
VALUE = b"v" * 15_000
# Values per second. The cache turns over in about four minutes.
CHURN = 8
TOKEN = os.environ.get("HYPERCACHE_AUTH_TOKEN")
# A volatile- policy would evict all that the libraries store before any filler without a TTL.
TTL = 86_400 if os.environ.get("HYPERCACHE_EVICTION", "").startswith("volatile-") else 0
numbers = itertools.count()


def ask(node, path):
    response = ask_http(cluster.address(node, MANAGEMENT), "GET", path, None, TOKEN and {"Authorization": f"Bearer {TOKEN}"})
    assert response.status == 200, response.body
    return response.body.decode()


def evictions():
    counter = re.compile(r"^hypercache_evicted_items_total\S* (\d+)", re.MULTILINE)
    return [sum(map(int, counter.findall(ask(node, "/metrics")))) for node in range(1, NODES + 1)]


def write(count):
    """Writes values that nobody reads."""
    with connect(cluster.address(PROXY, MEMCACHED)) as stream:
        if TOKEN:
            send(stream, f"set login 0 0 {len(TOKEN)}\r\n{TOKEN}\r\n".encode())
            stream.readline()
        keys = itertools.islice(numbers, count)
        send(stream, b"".join(b"set filler:%d 0 %d %d\r\n%s\r\n" % (key, TTL, len(VALUE), VALUE) for key in keys))
        for _ in range(count):
            stream.readline()


def is_full():
    write(200)
    return all(evictions())


def churn():
    while not done.wait(0.25):
        try:
            write(CHURN // 4)
        except OSError:
            pass  # Its node was killed.


class Crash(http.server.BaseHTTPRequestHandler):
    victims = itertools.cycle(range(1, NODES + 1))

    def do_POST(self):
        victim = next(self.victims)
        witness = victim % NODES + 1

        def is_given_up():
            members = json.loads(ask(witness, "/cluster/members"))["members"]
            return not any(it["ID"] == f"n{victim}" and it["State"] != "dead" for it in members)

        cluster.kill(victim)
        until(f"n{victim} is given up", is_given_up)
        cluster.start(victim)
        cluster.await_ready(victim)
        before[victim - 1] = 0
        self.send_response(204)
        self.end_headers()

    def log_message(self, *_):
        pass


node, *command = sys.argv[1:]
# Without zones. A node that is alone in its zone would evict for all, and the others would stay half empty.
settings = OPTIONS | {"zones": "", "HYPERCACHE_MEMORY_LIMIT": MEMORY_LIMIT}
settings |= {name: value for name, value in os.environ.items() if name.startswith("HYPERCACHE_")}
with (
    tempfile.TemporaryDirectory() as work,
    behind_proxy(node, work, NODES, **settings) as cluster,
    http.server.HTTPServer(("127.0.0.1", 0), Crash) as crashes,
):
    until("every node evicts", is_full)
    before, done = evictions(), threading.Event()
    for background in (churn, crashes.serve_forever):
        threading.Thread(target=background, daemon=True).start()
    crash = {"CRASH": f"http://127.0.0.1:{crashes.server_port}/"}
    status = subprocess.run(command, env=environment(cluster) | crash).returncode
    done.set()
    evicted = sum(max(0, now - then) for then, now in zip(before, evictions(), strict=True))
    print(f"{evicted} items were evicted meanwhile")
    sys.exit(status or evicted == 0)
