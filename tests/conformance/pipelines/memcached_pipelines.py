"""Pipelines of memcached's text, meta and binary requests.

A no-op ends each, because quiet requests have no reply. Numbers keep their length when they fall, because memcached would pad them.
"""

import re
import struct
from typing import BinaryIO

from kinds import Kind, Protocol, in_turn, mixes, one_of
from nodes import MEMCACHED
from protocols import send


def exchange_lines(stream: BinaryIO, requests: list[str]) -> list[str]:
    """`; ` stands for the line break before a value."""
    send(stream, "".join(it.replace("; ", "\r\n") + "\r\n" for it in [*requests, "mn"]).encode())
    replies = []
    while (line := stream.readline().decode()) != "MN\r\n":
        if not line:
            raise ConnectionError(f"the server has closed the connection after {replies}")
        line = re.sub(r"(^VALUE \S+ \d+ \d+) (?=\d)| c(?=\d)", r"\1 cas=", line.removesuffix("\r\n"))
        replies.append(re.sub(r"(?<= t)\d+", lambda ttl: str(round(int(ttl[0]), -3)), line))
    return replies


HEADER = struct.Struct(">BBHBxHIIQ")
# The opcode of each command, and the layout of its extras.
OPCODES = {
    "get": (0x00, ""), "set": (0x01, "II"), "add": (0x02, "II"), "replace": (0x03, "II"), "delete": (0x04, ""),
    "increment": (0x05, "QQI"), "decrement": (0x06, "QQI"), "getq": (0x09, ""), "getk": (0x0C, ""), "append": (0x0E, ""),
    "prepend": (0x0F, ""), "setq": (0x11, "II"), "addq": (0x12, "II"), "deleteq": (0x14, ""), "incrementq": (0x15, "QQI"),
    "touch": (0x1C, "I"), "gat": (0x1D, "I"),
}
NOOP = 0x0A


def packet(request: str, opaque: int) -> bytes:
    """Encodes `COMMAND KEY [EXTRA...] [CAS][; VALUE]`."""
    head, _, value = request.partition("; ")
    name, key, *words = head.split()
    (opcode, layout), numbers = OPCODES[name], [*map(int, words), 0]
    extras = struct.pack(">" + layout, *numbers[: len(layout)])
    body = extras + (key + value).encode()
    return HEADER.pack(0x80, opcode, len(key), len(extras), 0, len(body), opaque, numbers[len(layout)]) + body


def exchange_packets(stream: BinaryIO, requests: list[str]) -> list[str]:
    send(stream, b"".join(packet(it, place) for place, it in enumerate(requests)) + HEADER.pack(0x80, NOOP, *[0] * 6))
    replies = []
    while True:
        _, opcode, _, _, status, length, opaque, cas = HEADER.unpack(stream.read(HEADER.size))
        body = stream.read(length)
        if opcode == NOOP:
            return replies
        # The protocol leaves the text of an error open.
        replies.append(f"to {opaque}: opcode {opcode} " + (f"status {status}" if status else f"cas={cas} {body!r}"))


TEXT = Protocol("memcached", MEMCACHED, exchange_lines, ["mg <key> v f t c"])
BINARY = Protocol("memcached", MEMCACHED, exchange_packets, ["get <key>"])
SETUP = "set <key> 0 0 4; 5000"

TEXT_CHANGES = one_of("""incr <key> <n> | decr <key> <n> | add <key> <n> 0 4; 5<n>00 | replace <key> <n> <ttl> 4; 6<n>00
    append <key> 0 0 1; <n> | prepend <key> 0 0 1; <n> | cas <key> 0 0 4 <cas>; 7<n>00""")
META_CHANGES = one_of("""ma <key> v D<n> | ma <key> v MD D<n> | ma <key> v N<ttl> J5000 | ms <key> 4 ME F<n>; 5<n>00
    ms <key> 4 MR T<ttl>; 6<n>00 | ms <key> 1 MA; <n> | ms <key> 1 MP; <n> | ms <key> 4 C<cas>; 7<n>00 | md <key> C<cas>""")
BINARY_CHANGES = one_of("""increment <key> <n> 5000 0 | decrement <key> <n> 5000 0 | add <key> <n> 0; 5<n>00
    replace <key> <n> <ttl>; 6<n>00 | append <key>; <n> | prepend <key>; <n> | set <key> 0 0 <cas>; 7<n>00""")

KINDS = [
    Kind(TEXT, "text: set and get", SETUP, in_turn("set <key> <i> 0 1; <n> | get <key>")),
    *mixes(TEXT, "text", SETUP, TEXT_CHANGES, {
        "reads": one_of("get <key> | gets <key> | get <key> <key>"),
        "plain writes": one_of("set <key> <n> <ttl> 4; 8<n>00 | set <key> 0 0 4; word | delete <key>"),
        "TTLs": one_of("touch <key> <ttl> | touch <key> 0 | gat <ttl> <key> | gats <ttl> <key>"),
        "quiet writes": one_of("set <key> 0 0 4 noreply; 8<n>00 | add <key> 0 0 4 noreply; 5000 | delete <key> noreply"),
    }),
    *mixes(TEXT, "meta", SETUP, META_CHANGES, {
        "reads": one_of("mg <key> v f O<i> | mg <key> s t k | mg <key> v c | mg <key> v q"),
        "plain writes": one_of("ms <key> 4 c F<n> T<ttl>; 8<n>00 | ms <key> 4; word | md <key>"),
        "TTLs": one_of("mg <key> T<ttl> | mg <key> v T<ttl> | mg <key> T0"),
        "quiet writes": one_of("ms <key> 4 q; 8<n>00 | ms <key> 4 q ME; 5000 | md <key> q"),
    }),
    *mixes(BINARY, "binary", "set <key> 0 0; 5000", BINARY_CHANGES, {
        "reads": one_of("get <key> | getk <key> | getq <key>"),
        "plain writes": one_of("set <key> <n> <ttl>; 8<n>00 | set <key> 0 0; word | delete <key>"),
        "TTLs": one_of("touch <key> <ttl> | gat <key> <ttl>"),
        "quiet writes": one_of("setq <key> 0 0; 8<n>00 | addq <key> 0 0; 5000 | deleteq <key> | incrementq <key> <n> 5000 0"),
    }),
]
