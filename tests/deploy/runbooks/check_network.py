"""What needs packet filters: a split network, and a mesh's proxy between the peers."""

import contextlib
import itertools
import queue
import re
import socket
import statistics
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from nodes import PEERS, REDIS, Cluster, listens, running
from pages import ROOT
from protocols import Redis
from runbook import NODE, Runbook, until

GROUPS = 5000
PROXY, LINK = PEERS + 1, PEERS + 2
ROUND_TRIP_S = 0.02


@contextlib.contextmanager
def filtering(kind, rules):
    chain = f"chain out {{ type {kind} hook output priority 0; {'; '.join(rules)}; }}"
    subprocess.run(["nft", f"table ip runbooks {{ {chain}; }}"], check=True)
    try:
        yield
    finally:
        subprocess.run(["nft", "delete table ip runbooks"], check=True)


class SplitBrain(Runbook):
    def test_split_brain(self):
        with self.full_cluster(groups=GROUPS, dead_grace="10s", peer_timeout="3s") as site:
            minority = {3, 6}
            links = [pair for pair in itertools.permutations(site.processes, 2) if len(minority.intersection(pair)) == 1]
            rules = [f"skgid {GROUPS + one} ip daddr {site.network}.{other} tcp dport {PEERS} drop" for one, other in links]
            with contextlib.ExitStack() as network:
                with site.allowing("errors", "old values"):
                    network.enter_context(filtering("filter", rules))
                    until("the sides disagree", lambda: (site.field(1, "MembersDead"), site.field(3, "MembersDead")) == (2, 4))
                    until("the minority is fenced", lambda: site.field(3, "Fenced"))
                    site.withdraw(*minority)
                site.go_on()
            site.settle()
            for number in minority:
                site.await_ready(number)


class BrokenLink(Runbook):
    def test_a_link_between_two_zones_breaks(self) -> None:
        with self.full_cluster(groups=GROUPS, peer_timeout="3s") as site:
            links = [pair for pair in itertools.permutations(site.processes, 2) if set(map(site.zone, pair)) == {"a", "c"}]
            rules = [f"skgid {GROUPS + one} ip daddr {site.network}.{other} tcp dport {PEERS} drop" for one, other in links]
            with contextlib.ExitStack() as network:
                with site.allowing("errors", "old values"):
                    network.enter_context(filtering("filter", rules))
                    until("the third zone tells", lambda: "n3 cannot reach n2, n5 directly" in site.status(1))
                for number in site.processes:
                    self.assertRegex(site.status(number), "^degraded")
                site.go_on()
            until("the link counts as mended", lambda: "directly" not in site.status(1))


def in_background(work, *arguments):
    def run():
        with contextlib.suppress(OSError):
            work(*arguments)

    threading.Thread(target=run, daemon=True).start()


class Link:
    """The network behind the proxy. It delays answers, and counts the most frames that one connection had under way."""

    def __init__(self):
        self.most_frames = 0

    def accept(self, listener):
        while True:
            in_background(self.carry, listener.accept()[0])

    def carry(self, near):
        answers, unanswered = queue.SimpleQueue(), [0]

        def receive(far):
            while data := far.recv(1 << 16):
                answers.put((time.monotonic() + ROUND_TRIP_S, data))

        def deliver():
            for due, data in iter(answers.get, None):
                time.sleep(max(0, due - time.monotonic()))
                unanswered[0] = max(0, unanswered[0] - data.count(b"HTTP/1.1 "))
                near.sendall(data)

        with near, socket.create_connection((near.getsockname()[0], PEERS)) as far:
            for end in near, far:
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            in_background(receive, far)
            in_background(deliver)
            while data := near.recv(1 << 16):
                unanswered[0] += data.count(b"POST /peer/v1/operations")
                self.most_frames = max(self.most_frames, unanswered[0])
                far.sendall(data)


class Mesh(Runbook):
    def frames_under_way(self, mode):
        cluster, link = Cluster(NODE, self.work, [1] * 3, groups=GROUPS), Link()
        configuration, rules = f"global\n maxconn 400\ndefaults\n mode {mode}\n", []
        with contextlib.ExitStack() as stack:
            for number in 1, 2, 3:
                host = f"{cluster.network}.{number}"
                configuration += f"listen n{number}\n bind {host}:{PROXY}\n server peer {host}:{LINK}\n"
                rules.append(f"skgid > {GROUPS} ip daddr {host} tcp dport {PEERS} dnat to {host}:{PROXY}")
                listener = stack.enter_context(socket.create_server((host, LINK)))
                stack.callback(listener.shutdown, socket.SHUT_RDWR)
                in_background(link.accept, listener)
            (self.work / "haproxy.cfg").write_text(configuration)
            stack.enter_context(running(["haproxy", "-q", "-f", self.work / "haproxy.cfg"]))
            until("the proxy listens", lambda: listens(cluster.address(3, PROXY)))
            stack.enter_context(filtering("nat", rules))
            stack.enter_context(cluster)

            def write(key):
                with Redis(cluster.address(1, REDIS)) as client:
                    for _ in range(15):
                        # Apart, so that the writes do not share one frame.
                        time.sleep(key * ROUND_TRIP_S / 3)
                        began = time.monotonic()
                        self.assertEqual(client("SET", key, "v"), b"+OK\r\n")
                        yield (time.monotonic() - began) / ROUND_TRIP_S

            with ThreadPoolExecutor(20) as pool:
                took = statistics.median(itertools.chain(*pool.map(list, map(write, range(20)))))
        print(f"mode {mode}: a SET takes {took:.1f} round trips, with up to {link.most_frames} frames under way")
        return link.most_frames

    def test_frames_overlap_in_the_protocol_that_the_chart_declares(self):
        services = subprocess.check_output(["helm", "template", ROOT / "chart/hypercache", "-s", "templates/services.yaml"], text=True)
        declared = re.search(r"targetPort: dist\n(?: *#.*\n)* *appProtocol: (\w+)", services)
        # A mesh detects HTTP unless it is told otherwise.
        self.assertEqual(self.frames_under_way("http"), 1)
        self.assertGreater(self.frames_under_way(declared[1] if declared else "http"), 1)
