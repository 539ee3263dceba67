"""The binary protocol, compared with a real memcached: both get the same requests, and must answer alike.

    NODE=… python3 -m unittest check_binary
"""

import os
import random
import socket
import struct
import tempfile
import time
import unittest
from collections import namedtuple

from nodes import GUARD_S, MEMCACHED, listens, running, until
from service import PROXY, behind_proxy

HEADER = struct.Struct(">BBHBBHIIQ")
GETS, GATS, TOUCH = [0x00, 0x09, 0x0C, 0x0D], [0x1D, 0x1E, 0x23, 0x24], 0x1C
STORES, JOINS = [0x01, 0x02, 0x03, 0x11, 0x12, 0x13], [0x0E, 0x0F, 0x19, 0x1A]
DELETES, COUNTS = [0x04, 0x14], [0x05, 0x06, 0x15, 0x16]
QUIT, FLUSH, NOOP, VERSION, STAT, QUITQ, FLUSHQ = 0x07, 0x08, 0x0A, 0x0B, 0x10, 0x17, 0x18
NO_INITIAL_VALUE = 2**32 - 1
TEXTS, COUNTERS = [b"a", b"b b", b"\0\r\n\xff", b"k" * 250], [b"m", b"n"]

# `cas` is None, "last" for the last one that the server showed for the key, or "wrong".
Request = namedtuple("Request", "opcode extras key value cas", defaults=[b"", b"", b"", None])


def setUpModule():
    global ours, theirs
    work = unittest.enterModuleContext(tempfile.TemporaryDirectory())
    cluster = unittest.enterModuleContext(behind_proxy(os.environ["NODE"], work, 3))
    ours, theirs = cluster.address(PROXY, MEMCACHED), cluster.address(PROXY + 1, MEMCACHED)
    command = ["memcached", "--listen", theirs, *(["--user", "root"] if os.geteuid() == 0 else [])]
    unittest.enterModuleContext(running(command))
    until("memcached listens", lambda: listens(theirs))


class Connection:
    def __init__(self, address):
        host, port = address.split(":")
        self.socket = socket.create_connection((host, int(port)), GUARD_S)
        self.received = self.socket.makefile("rb")
        self.last_cas = {}

    def close(self):
        self.received.close()
        self.socket.close()

    def exchange(self, requests):
        """Sends the requests at once, and returns the responses up to that of a final noop, or to the close."""
        requests = [*requests, Request(NOOP)]
        self.socket.sendall(b"".join(self.packet(request, opaque) for opaque, request in enumerate(requests)))
        responses = []
        while header := self.received.read(HEADER.size):
            magic, opcode, key_bytes, extras_bytes, data_type, status, body_bytes, opaque, cas = HEADER.unpack(header)
            body, key = self.received.read(body_bytes), requests[opaque].key
            # CAS values differ between servers, but must change at the same times.
            change = cas and ("same" if cas == self.last_cas.get(key) else "new")
            if cas:
                self.last_cas[key] = cas
            if key in COUNTERS and opcode in GETS + GATS:
                body = body.rstrip(b" ")  # memcached pads a number that has become shorter.
            responses.append((magic, opcode, opaque, status, data_type, extras_bytes, key_bytes, body, change))
            if opaque == len(requests) - 1:
                break
        return responses

    def packet(self, request, opaque):
        opcode, extras, key, value, cas = request
        cas = {None: 0, "last": self.last_cas.get(key, 2**40), "wrong": 2**40}[cas]
        body = extras + key + value
        return HEADER.pack(0x80, opcode, len(key), len(extras), 0, 0, len(body), opaque, cas) + body


def random_request(choose):
    key = choose(TEXTS + COUNTERS)
    cas = choose([None, None, None, "last", "wrong"])
    # The last but one is a Unix time in the past.
    exptime = choose([0, 0, 600, 600, int(time.time()) + 600, 31 * 86400, 2**31 - 1])
    text = choose([b"", b"x", b"\r\n\0", b"large" * 4000])
    value = choose([b"0", b"10", b"%d" % (2**64 - 2)]) if key in COUNTERS else text
    # Here an increment with a CAS value never creates its counter.
    creates = NO_INITIAL_VALUE if cas else choose([0, 600, NO_INITIAL_VALUE])
    counter = choose(COUNTERS) if cas or creates != NO_INITIAL_VALUE else key
    return choose(
        [
            Request(choose(GETS), key=key),
            Request(choose(GATS + [TOUCH]), struct.pack(">I", choose([0, 600])), key),
            Request(choose(STORES), struct.pack(">II", choose([0, 7, 2**32 - 1]), exptime), key, value, cas),
            Request(choose(JOINS), b"", choose(TEXTS), text[:100], cas),
            Request(choose(DELETES), key=key, cas=cas),
            Request(choose(COUNTS), struct.pack(">QQI", choose([0, 1, 5, 2**64 - 1]), 42, creates), counter, cas=cas),
        ]
    )


class Comparison(unittest.TestCase):
    maxDiff = None

    def connect(self):
        self.servers = [Connection(ours), Connection(theirs)]
        for server in self.servers:
            self.addCleanup(server.close)

    def compare(self, *requests):
        our, their = (server.exchange(requests) for server in self.servers)
        self.assertEqual(our, their, [it._replace(key=it.key[:9], value=it.value[:20]) for it in requests])
        return our

    def test_random_pipelines(self):
        statuses = set()
        for seed in range(5):
            with self.subTest(seed=seed):
                self.connect()
                self.compare(Request([FLUSH, FLUSHQ][seed % 2], bytes(4 * (seed % 3 == 0))))
                choose = random.Random(seed).choice
                for _ in range(200):
                    responses = self.compare(*(random_request(choose) for _ in range(choose([1, 1, 8]))))
                    statuses.update(response[3] for response in responses)
        self.assertEqual(statuses, {0x00, 0x01, 0x02, 0x05, 0x06})

    def test_refusals_that_keep_the_connection(self):
        self.connect()
        self.compare(Request(0x55), Request(0x1B, value=b"value"), Request(STAT, key=b"nothing"))
        store = Request(0x01, bytes(8), b"big", b"small")
        self.compare(store, store._replace(value=bytes(20 << 20)), Request(0x00, key=b"big"))

    def test_requests_that_end_the_connection(self):
        for request in [
            Request(QUIT),
            Request(QUITQ),
            Request(0x00),
            Request(0x00, key=b"k" * 251),
            Request(0x09, key=b"k", value=b"v"),
            Request(0x01, bytes(4), b"k", b"v"),
            Request(0x04, bytes(4), b"k"),
            Request(0x05, bytes(8), b"k"),
            Request(0x0E, bytes(8), b"k", b"v"),
            Request(TOUCH, key=b"k"),
            Request(FLUSH, bytes(8)),
            Request(VERSION, key=b"k"),
        ]:
            with self.subTest(request):
                self.connect()
                self.assertNotIn(NOOP, [response[1] for response in self.compare(request)])

    def test_stats_are_named_and_end_as_in_memcached(self):
        self.connect()
        our, their = (server.exchange([Request(STAT)]) for server in self.servers)
        self.assertEqual(our[-2:], their[-2:])
        our_names, their_names = ({body[:length] for *_, length, body, _ in it} for it in (our, their))
        self.assertGreater(len(our_names), 30)
        self.assertEqual(our_names - their_names, set())
