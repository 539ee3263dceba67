"""Plain stock clients, on their defaults, while a node joins behind their Service."""

import os
import tempfile
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from drivers import NAMES, Driver
from nodes import MANAGEMENT, REDIS, Cluster, listens, running, until
from protocols import Redis

# The others might fail a request that meets a close.
MOVING = {"ioredis", "lettuce"}
TOKEN = "token"
SERVICE = 200

HAPROXY = """
global
    nbthread 1
    maxconn 100
listen redis
    mode tcp
    bind {service}
    balance first
    option httpchk GET /health
    timeout connect 10s
    timeout client 1h
    timeout server 1h
    server new {new} check port {management} inter 200ms rise 1
    server old {old}
"""


class Growth(unittest.TestCase):
    def start(self):
        """Returns the address of a proxy that prefers the second node, once that runs."""
        self.work = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.cluster = self.enterContext(Cluster(os.environ["NODE"], self.work, [1], seeds=1, HYPERCACHE_AUTH_TOKEN=TOKEN))
        service, old, new = (self.cluster.address(number, REDIS) for number in (SERVICE, 1, 2))
        (self.work / "haproxy.cfg").write_text(HAPROXY.format(service=service, old=old, new=new, management=MANAGEMENT))
        self.enterContext(running(["haproxy", "-q", "-f", self.work / "haproxy.cfg"]))
        until("HAProxy listens", lambda: listens(service))
        return service

    def clients_of(self, number):
        with Redis(self.cluster.address(number, REDIS)) as client:
            lines = client.pipeline([("AUTH", TOKEN), ("CLIENT", "LIST")])[1].splitlines()
        return sum(any(b" cmd=%b " % command in line for command in (b"setnx", b"incr", b"del")) for line in lines)

    def test_clients_move_or_stay_without_a_failed_request(self):
        service, stop = self.start(), threading.Event()
        (self.work / "token").write_text(TOKEN)
        environment = {"TOKEN_FILE": str(self.work / "token")}
        names = [name for name in NAMES if name != "rueidis"]
        drivers = [self.enterContext(Driver(name, service, environment, "plain", timeout_s=0)) for name in names]
        # Subscribers stay, and make the node crowded however few clients there are.
        for _ in range(10):
            self.enterContext(Redis(self.cluster.address(1, REDIS))).pipeline([("AUTH", TOKEN), ("SUBSCRIBE", "news")])

        def work(driver):
            count = 0
            while not stop.wait(0.3):
                count += 1
                replies = [driver(command, f"{driver.name}:{key}") for command, key in [("setnx", 1), ("incr", 2), ("del", 1)]]
                self.assertEqual(replies[1:], [[str(count)], ["1"]], driver.name)

        moving = len(MOVING.intersection(names))
        with ThreadPoolExecutor(len(drivers)) as pool:
            tasks = [pool.submit(work, driver) for driver in drivers]
            try:
                until("all work", lambda: self.clients_of(1) == len(drivers))
                self.cluster.add(1)
                until("they have moved", lambda: self.clients_of(2) >= moving or any(task.done() for task in tasks), pause_s=0.2)
            finally:
                stop.set()
        for task in tasks:
            task.result()
        self.assertEqual((self.clients_of(1), self.clients_of(2)), (len(drivers) - moving, moving))
