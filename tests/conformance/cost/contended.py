"""Clients of all nodes repeat one request, while the nodes' packets to each other move in lockstep."""

import contextlib
import os
import re
import select
import signal
import socket
from collections.abc import Callable, Iterator

from lockstep import is_peer_data
from network import Network
from nodes import GUARD_S, REDIS, Cluster

CLIENTS_PER_NODE = 4
# A request that takes more round trips than this has starved.
ROUND_TRIPS_MAX = 200


class Rivals(contextlib.ExitStack):
    """Within its `with` block, the network moves only by steps. Two steps are a round trip."""

    def __init__(self, cluster: Cluster, network: Network, await_rest: Callable[[], None]) -> None:
        super().__init__()
        self.cluster, self.network, self.await_rest = cluster, network, await_rest
        addresses = [tuple(cluster.address(number, REDIS).split(":")) for number in cluster.processes]
        self.clients = [self.enter_context(socket.create_connection(it, GUARD_S)) for it in addresses * CLIENTS_PER_NODE]
        self.enter_context(network.forwarding)
        self.held: list[bytes] = []

    @contextlib.contextmanager
    def paused(self) -> Iterator[None]:
        """Each node finds all that is delivered meanwhile at once."""
        for node in self.cluster.processes.values():
            node.send_signal(signal.SIGSTOP)
            os.waitpid(node.pid, os.WUNTRACED)
        yield
        for node in self.cluster.processes.values():
            node.send_signal(signal.SIGCONT)

    def take_packets(self) -> bool:
        """Holds what the nodes send each other, and delivers the rest. Returns whether there was any packet."""
        has_any = False
        while devices := self.network.readable():
            has_any = True
            for packet in self.network.receive(devices):
                (self.held.append if is_peer_data(packet) else self.network.deliver)(packet)
        return has_any

    def step(self, senders: list[socket.socket], request: bytes) -> None:
        with self.paused():
            for packet in self.held:
                self.network.deliver(packet)
            self.held.clear()
            for client in senders:
                client.sendall(request)
            self.take_packets()
        self.await_rest()
        while self.take_packets():
            self.await_rest()

    def run(self, request: bytes, reply_pattern: bytes, count: int) -> list[float]:
        """Returns the round trips of so many requests."""
        began: dict[socket.socket, int] = {}
        round_trips: list[float] = []
        step = 0
        while len(round_trips) < count or self.held:
            senders = [it for it in self.clients if it not in began][: count - len(round_trips) - len(began)]
            began |= dict.fromkeys(senders, step)
            self.step(senders, request)
            for client in select.select(began, [], [], 0)[0]:
                reply = client.recv(1 << 16)
                assert re.fullmatch(reply_pattern, reply), reply
                round_trips.append((step - began.pop(client)) / 2)
            assert step - min(began.values(), default=step) < 2 * ROUND_TRIPS_MAX, "a request starves"
            step += 1
        return round_trips
