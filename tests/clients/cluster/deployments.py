"""Hypercache and Valkey Cluster as an orchestrator runs them: behind a Service, and each new process at a new address."""

import contextlib
import os
import select
import socket
import socketserver
import tempfile
import threading
import time
from itertools import count

import redis
from nodes import GUARD_S, PEERS, REDIS, REDIS_CLUSTER, Cluster, claim_network, redis_server, until

# The pace of a rollout: how long a new pod is ready before the next one stops.
MIN_READY_S = 5


def ask(address, *words):
    with redis.Redis(*address.split(":"), socket_timeout=GUARD_S, decode_responses=True, protocol=2) as client:
        return client.execute_command(*words)


@contextlib.contextmanager
def service(address, endpoints):
    """Passes each connection to the next of the ready pods."""
    turns = count()

    class Forward(socketserver.BaseRequestHandler):
        def handle(self):
            ready = endpoints()
            with contextlib.suppress(OSError), socket.create_connection(ready[next(turns) % len(ready)].split(":")) as pod:
                other = {pod: self.request, self.request: pod}
                while data := (source := select.select(list(other), [], [])[0][0]).recv(65536):
                    other[source].sendall(data)

    class Server(socketserver.ThreadingTCPServer):
        daemon_threads = allow_reuse_address = True
        request_queue_size = 128

    host, port = address.split(":")
    with Server((host, int(port)), Forward) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield address
        finally:
            server.shutdown()


class Hypercache(Cluster):
    """Pods with the ports that the chart opens. With zones, clients are in the zone of pods 1 and 4."""

    def __init__(self, stack, zones=False, port=REDIS_CLUSTER, pods=5, cores=2, **settings):
        if zones or cores > 2:
            settings["HYPERCACHE_REDIS_CLUSTER_SPARE_PORTS"] = str(cores - 1)
        work = stack.enter_context(tempfile.TemporaryDirectory())
        super().__init__(os.environ["NODE"], work, [cores] * pods, redis_cluster=True, HYPERCACHE_PLACEMENT="slots", **settings)
        self.zones, self.port, self.replaced, self.unready = zones, port, set(), {6}
        stack.enter_context(self)
        self.await_maps()
        self.seed = stack.enter_context(service(f"{self.network}.200:{port}", self.endpoints))

    def address(self, number, port):
        # Peers find each other by stable names.
        return super().address(number + 100 * (number in self.replaced and port != PEERS), port)

    def environment(self, number):
        zone = {"HYPERCACHE_ZONE": f"zone{number % 3}", "HYPERCACHE_REDIS_CLUSTER_LOCAL_ZONE": "true"}
        return super().environment(number) | (zone if self.zones else {})

    def endpoints(self, port=None):
        ready = [number for number in list(self.processes) if number not in self.unready]
        near = [number for number in ready if self.zones and number % 3 == 1]
        return [self.address(number, port or self.port) for number in near or ready]

    def await_maps(self):
        seeds = self.endpoints(REDIS_CLUSTER)
        until("the maps are whole", lambda: all(len({it[2][0] for it in ask(seed, "CLUSTER", "SLOTS")}) == len(seeds) for seed in seeds))

    def stop(self, number):
        self.unready.add(number)
        process = self.processes.pop(number)
        process.terminate()
        process.wait(GUARD_S)

    def admit(self, number):
        self.await_ready(number)
        self.unready.remove(number)
        self.await_maps()
        time.sleep(MIN_READY_S)

    def rolling_restart(self):
        for number in sorted(self.processes, reverse=True):
            self.stop(number)
            self.replaced.add(number)
            self.start(number)
            self.admit(number)

    def scale_out(self):
        self.add(2)
        self.admit(6)

    def scale_in(self):
        self.stop(6)
        self.await_maps()


class Valkey:
    """Three primaries with a replica each. A primary hands over before it stops, and redirects for a while."""

    MOVED_SLOTS = (0, 2730)

    def __init__(self, stack):
        self.stack, self.numbers, self.processes = stack, count(1), {}
        self.work = stack.enter_context(tempfile.TemporaryDirectory())
        self.network, claim = claim_network()
        stack.enter_context(claim)
        self.shards = []
        for slots in ((0, 5460), (5461, 10922), (10923, 16383)):
            self.shards.append([self.start()])
            ask(self.shards[-1][0], "CLUSTER", "ADDSLOTSRANGE", *slots)
        for shard in self.shards:
            shard.append(self.start(shard[0]))
        self.await_agreement()
        self.seed = stack.enter_context(service(f"{self.network}.200:{REDIS}", self.endpoints))

    def endpoints(self):
        return [address for shard in self.shards for address in shard]

    def await_agreement(self):
        def agree():
            maps = {str(ask(address, "CLUSTER", "SLOTS")) for address in self.processes}
            return len(maps) == 1 and all("cluster_state:ok" in ask(address, "CLUSTER", "INFO") for address in self.processes)

        until("Valkey's nodes agree", agree)

    def start(self, primary=None):
        host = f"{self.network}.{next(self.numbers)}"
        address = f"{host}:{REDIS}"
        options = (f"--bind-source-addr {host} --cluster-enabled yes --cluster-config-file {host}.conf --dbfilename {host}.rdb"
                   " --repl-diskless-sync-delay 0 --repl-ping-replica-period 1 --cluster-allow-replica-migration no")
        self.processes[address] = self.stack.enter_context(redis_server("valkey-server", address, self.work, *options.split()))
        for other in self.endpoints():
            ask(address, "CLUSTER", "MEET", *other.split(":"))
        ids = [ask(it, "CLUSTER", "MYID") for it in self.processes]
        until("all have met", lambda: all(known in ask(it, "CLUSTER", "NODES") for it in self.processes for known in ids))
        if primary:
            ask(address, "CLUSTER", "REPLICATE", ask(primary, "CLUSTER", "MYID"))
            until("it has the data", lambda: ask(address, "ROLE")[3] == "connected")
        if len(self.processes) > 3:
            self.await_agreement()
        return address

    def stop(self, address):
        forgotten = ask(address, "CLUSTER", "MYID")
        self.processes.pop(address).terminate()
        for other in self.processes:
            # Another node may have told it already.
            with contextlib.suppress(redis.ResponseError):
                ask(other, "CLUSTER", "FORGET", forgotten)

    def replace_replica(self, shard):
        self.stop(shard.pop())
        shard.append(self.start(shard[0]))
        time.sleep(MIN_READY_S)

    def rolling_restart(self):
        for shard in self.shards:
            self.replace_replica(shard)
            ask(shard[1], "CLUSTER", "FAILOVER")
            until("it has taken over", lambda shard=shard: ask(shard[0], "ROLE")[0] == "slave")
            shard.reverse()
            time.sleep(MIN_READY_S)
            self.replace_replica(shard)

    def migrate(self, source, target):
        ask(source, "CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", *self.MOVED_SLOTS, "NODE", ask(target, "CLUSTER", "MYID"))
        until("the slots have moved", lambda: ask(source, "CLUSTER", "SLOTS")[0][2][0] == target.split(":")[0])
        self.await_agreement()
        time.sleep(MIN_READY_S)

    def scale_out(self):
        shard = [self.start()]
        self.shards.append(shard)
        shard.append(self.start(shard[0]))
        self.migrate(self.shards[0][0], shard[0])

    def scale_in(self):
        self.migrate(self.shards[-1][0], self.shards[0][0])
        for address in reversed(self.shards.pop()):
            self.stop(address)
