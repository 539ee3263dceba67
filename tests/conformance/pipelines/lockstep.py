"""Counts round trips between nodes without a clock.

The nodes' packets to each other are held until every node is idle, and then delivered together. Two such steps are a round trip.
"""

import io
import select
import socket
import time

from network import DESTINATION, OWN_HOST, SOURCE, Network
from nodes import GUARD_S
from threads import Threads


def is_peer_data(packet: bytes) -> bool:
    """TCP's handshakes and bare acknowledgements are not counted."""
    if OWN_HOST in (packet[SOURCE], packet[DESTINATION]) or packet[9] != socket.IPPROTO_TCP:
        return False
    tcp = 4 * (packet[0] & 15)
    return len(packet) > tcp + 4 * (packet[tcp + 12] >> 4)


class Lockstep(io.RawIOBase):
    """A client's connection. Within its `with` block, the network takes a step only when a read would wait."""

    def __init__(self, address: str, network: Network, nodes: Threads) -> None:
        self.connection = socket.create_connection(tuple(address.split(":")), GUARD_S)
        self.network, self.nodes = network, nodes
        self.held: list[bytes] = []
        self.steps = 0

    def __enter__(self) -> Lockstep:
        self.network.forwarding.acquire()
        return self

    def __exit__(self, *_: object) -> None:
        self.deliver_held()
        self.network.forwarding.release()
        self.connection.close()

    @property
    def round_trips(self) -> int:
        return (self.steps + 1) // 2

    def readable(self) -> bool:
        return True

    def writable(self) -> bool:
        return True

    def write(self, data: bytes) -> int:
        return self.connection.send(data)

    def readinto(self, buffer: memoryview) -> int:
        deadline = time.monotonic() + GUARD_S
        while not select.select([self.connection], [], [], 0)[0]:
            if time.monotonic() > deadline:
                raise TimeoutError("the node does not reply")
            if self.take_packets():
                continue
            self.nodes.await_idle()
            if not self.network.readable(0 if self.held else 0.1):
                self.steps += bool(self.held)
                self.deliver_held()
        return self.connection.recv_into(buffer)

    def take_packets(self) -> bool:
        devices = self.network.readable()
        for packet in self.network.receive(devices):
            if is_peer_data(packet):
                self.held.append(packet)
            else:
                self.network.deliver(packet)
        return bool(devices)

    def deliver_held(self) -> None:
        for packet in self.held:
            self.network.deliver(packet)
        self.held.clear()
