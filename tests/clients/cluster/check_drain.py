"""redis-py on its defaults outlasts the drain of the only prompt node. The map keeps a majority."""

import contextlib
import itertools
import os
import signal
import tempfile
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor

import redis
from nodes import GUARD_S, REDIS, REDIS_CLUSTER, Cluster, until

# Long enough to fall behind, and too short to be suspected.
PAUSE_S = 0.15


def stutter(processes, stop):
    """Pauses one at a time. A peer is slow only compared with the others, so if most round trips are late, none stays behind."""
    for process in itertools.cycle(processes):
        process.send_signal(signal.SIGSTOP)
        has_ended = stop.wait(PAUSE_S)
        process.send_signal(signal.SIGCONT)
        if has_ended:
            return


def write(address, stop):
    with redis.Redis(*address.split(":"), socket_timeout=GUARD_S) as client:
        while not stop.wait(0.01):
            with contextlib.suppress(redis.RedisError):
                client.mset({f"load{number}": 1 for number in range(20)})


class BusyCluster(unittest.TestCase):
    def test_redis_py_follows_a_drain_while_all_other_nodes_are_late(self):
        work = self.enterContext(tempfile.TemporaryDirectory())
        cluster = self.enterContext(Cluster(os.environ["NODE"], work, [2] * 5, redis_cluster=True, HYPERCACHE_PLACEMENT="slots"))
        first, *others = cluster.processes.values()
        host, port = cluster.address(1, REDIS_CLUSTER).split(":")

        with redis.Redis(host, int(port)) as seed:
            until("the map has all nodes", lambda: len({it[2][0] for it in seed.execute_command("CLUSTER", "SLOTS")}) == 5)

        def client_of_a_smaller_map():
            client = redis.RedisCluster(host, int(port))
            hosts = {node.host for node in client.get_nodes()}
            self.assertGreaterEqual(len(hosts), 3, "the map has dropped a majority")
            if host in hosts and len(hosts) < 5:
                return [client]
            client.close()
            return None

        stop, behind = threading.Event(), threading.Event()
        with ThreadPoolExecutor(2) as pool:
            tasks = [pool.submit(stutter, others, stop), pool.submit(write, cluster.address(1, REDIS), behind)]
            try:
                (client,) = until("the map leaves out late nodes", client_of_a_smaller_map)
                self.addCleanup(client.close)
                behind.set()
                client.get("key")
                first.terminate()
                keys = (f"key{number}" for number in itertools.count())
                until("the first node has left", lambda: client.get(next(keys)) or first.poll() is not None)
            finally:
                behind.set()
                stop.set()
        for task in tasks:
            task.result()
        self.assertEqual(first.returncode, 0)
        self.assertTrue(client.set("key", 1))
