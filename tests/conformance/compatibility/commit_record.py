"""Snapshots with a transaction that has committed, but whose writes are only in its commit record."""

import contextlib
import itertools
import json
import random
import re
import shutil
import tempfile
import threading
from collections import Counter

from launch import Text, cluster
from nodes import until
from snapshot import NODES, stop

KEYS = ["{order}a", "{order}b", "{order}c"]
ATTEMPTS = 200
# A script commits through a record, while a bare MSET is a batch.
SCRIPTED_MSET = ("EVAL", "return redis.call('MSET', unpack(ARGV))", len(KEYS), *KEYS)


def write(binary, folder, mset=SCRIPTED_MSET):
    """Crashes coordinators until one dies between the commit and the writes to the keys. Returns the committed values."""
    for _ in range(ATTEMPTS):
        shutil.rmtree(folder, ignore_errors=True)
        folder.mkdir()
        crash_during_transactions(binary, folder, mset)
        # Both survivors have each key's old value, and its new one in the record.
        values = Counter(value for file in folder.iterdir() for value in re.findall(rb"value-\d{6}", file.read_bytes()))
        if list(values.values()) == [(NODES - 1) * len(KEYS)] * 2:
            return [max(values).decode()] * len(KEYS)
    raise AssertionError("no crash has left a live commit record")


def crash_during_transactions(binary, folder, mset):
    # The survivors must stop before they finish the transaction, which they do after a second.
    settings = {"HYPERCACHE_PLACEMENT": "slots", "HYPERCACHE_SHUTDOWN_TIMEOUT": "500ms"}
    with cluster(binary, NODES, HYPERCACHE_SNAPSHOT_DIR=str(folder), **settings) as nodes:
        first_owner = json.loads(nodes[0].http("api", "GET", "/v1/owners/%7Border%7D")[1])["owners"][0]
        coordinator = nodes.pop(int(first_owner[1:]) - 1)
        # The client asserts that its connection stays open.
        with contextlib.suppress(ConnectionError, AssertionError), Text(coordinator.listeners["redis"]) as client:
            threading.Timer(random.uniform(0.2, 0.3), coordinator.process.kill).start()
            for number in itertools.count():
                client(*mset, *(word for key in KEYS for word in (key, f"value-{number:06}")))
        stop(nodes)


def append(binary, folder):
    """The first key's value after a change that meets the record, as soon as the nodes have started."""
    with tempfile.TemporaryDirectory() as work:
        shutil.copytree(folder, work, dirs_exist_ok=True)
        with cluster(binary, NODES, HYPERCACHE_SNAPSHOT_DIR=work, HYPERCACHE_PLACEMENT="slots") as nodes:
            nodes[0].redis("APPEND", KEYS[0], "+")
            return nodes[0].redis("EVAL", "return redis.call('MGET', unpack(KEYS))", len(KEYS), *KEYS)[0]


def read(binary, folder):
    """The values that a transaction reads after a start from a copy of the files in `folder`."""
    with tempfile.TemporaryDirectory() as work:
        shutil.copytree(folder, work, dirs_exist_ok=True)
        with cluster(binary, NODES, HYPERCACHE_SNAPSHOT_DIR=work, HYPERCACHE_PLACEMENT="slots") as nodes:
            values = nodes[0].redis("EVAL", "return redis.call('MGET', unpack(KEYS))", len(KEYS), *KEYS)
            assert isinstance(values, list), values
            until("plain reads agree", lambda: all([node.redis("GET", key) for key in KEYS] == values for node in nodes))
            return values
