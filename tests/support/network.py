"""A network whose packets this process forwards, so that it can delay or hold them.

Each segment is a network namespace whose only way out is a TUN device, as in perf/src/network.rs. Run the program under
`unshare --map-root-user --net`, or as root. It needs `ip` and /dev/net/tun, and leaves nothing behind.
"""

import collections
import contextlib
import fcntl
import os
import select
import struct
import subprocess
import threading
import time
from collections.abc import Iterator

from nodes import LIBC, Cluster

PREFIX = "10.77.0"
# The host of the thread that has made the network.
OWN_HOST = 254
# Where an IPv4 packet has the last byte of each address.
SOURCE, DESTINATION = 15, 19
MTU = 9000
CLONE_NEWNET, TUNSETIFF, IFF_TUN, IFF_NO_PI, PR_SET_TIMERSLACK = 0x40000000, 0x400454CA, 1, 0x1000, 29


class Network(contextlib.ExitStack):
    """A segment is a list of hosts, and a host is the last byte of an address. Packets between segments take `delay_s`."""

    def __init__(self, segments: list[list[int]], delay_s: float = 0) -> None:
        super().__init__()
        self.delay_s = delay_s
        self.namespaces: dict[int, int] = {}
        self.device_of: dict[int, int] = {}
        self.devices = [self.add_segment(hosts) for hosts in [*segments, [OWN_HOST]]]
        # Whoever holds it forwards the packets, in place of the switch.
        self.forwarding = threading.Lock()
        self.is_closed = threading.Event()
        switch = threading.Thread(target=self.switch, daemon=True)
        switch.start()
        self.callback(switch.join)
        self.callback(self.is_closed.set)

    def open(self, path: str, flags: int) -> int:
        file = os.open(path, flags)
        self.callback(os.close, file)
        return file

    def add_segment(self, hosts: list[int]) -> int:
        """Moves this thread into a new namespace, and returns its device."""
        if LIBC.unshare(CLONE_NEWNET):
            raise OSError("no network namespace can be made")
        device = self.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
        fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", b"wire", IFF_TUN | IFF_NO_PI))
        commands = ["link set lo up", f"link set wire up mtu {MTU} txqueuelen 20000"]
        commands += [f"address add {PREFIX}.{host}/24 dev wire" for host in hosts]
        subprocess.run(["ip", "-batch", "-"], input="\n".join(commands), text=True, check=True)
        self.namespaces |= dict.fromkeys(hosts, self.open("/proc/thread-self/ns/net", os.O_RDONLY))
        self.device_of |= dict.fromkeys(hosts, device)
        return device

    def move_to(self, host: int) -> None:
        if LIBC.setns(self.namespaces[host], CLONE_NEWNET):
            raise OSError(f"the namespace of host {host} cannot be entered")

    @contextlib.contextmanager
    def at(self, host: int) -> Iterator[None]:
        """The processes and sockets that the block makes are in that host's segment."""
        self.move_to(host)
        try:
            yield
        finally:
            self.move_to(OWN_HOST)

    def readable(self, timeout_s: float = 0) -> list[int]:
        return select.select(self.devices, [], [], timeout_s)[0]

    def receive(self, devices: list[int]) -> Iterator[bytes]:
        """The next packet of each device, if it is for a host."""
        for device in devices:
            try:
                packet = os.read(device, MTU)
            except BlockingIOError:
                continue
            if packet[0] >> 4 == 4 and packet[DESTINATION] in self.device_of:
                yield packet

    def deliver(self, packet: bytes) -> None:
        os.write(self.device_of[packet[DESTINATION]], packet)

    def switch(self) -> None:
        # A real network does not wait for a CPU.
        LIBC.prctl(PR_SET_TIMERSLACK, 1)
        with contextlib.suppress(PermissionError):
            os.setpriority(os.PRIO_PROCESS, threading.get_native_id(), -15)
        in_flight: collections.deque[tuple[float, bytes]] = collections.deque()
        while not self.is_closed.is_set():
            devices = self.readable(max(0, in_flight[0][0] - time.monotonic()) if in_flight else 0.1)
            with self.forwarding:
                now = time.monotonic()
                for packet in self.receive(devices):
                    in_flight.append((now + self.delay_s, packet))
                while in_flight and in_flight[0][0] <= now:
                    self.deliver(in_flight.popleft()[1])


class NetworkedCluster(Cluster):
    """A cluster whose node n is the host `offset` + n of a network."""

    def __init__(self, network: Network, *arguments: object, offset: int = 0, **options: object) -> None:
        super().__init__(*arguments, **options)
        self.network, self.at, self.offset = PREFIX, network.at, offset

    def address(self, number: int, port: int) -> str:
        return super().address(self.offset + number, port)

    def start(self, number: int) -> None:
        with self.at(self.offset + number):
            super().start(number)
