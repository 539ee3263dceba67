"""A cluster as applications meet it: default settings, behind one address that sends each connection to the next node."""

import os
from contextlib import contextmanager
from pathlib import Path

from nodes import API, MANAGEMENT, MEMCACHED, REDIS, SETTINGS, Cluster, listens, running, until

PORTS = {"API": API, "REDIS": REDIS, "MEMCACHED": MEMCACHED}
# The last byte of the proxy's address. It listens on the same ports as the nodes.
PROXY = 200
# Other tests lengthen the timeouts. An empty variable counts as unset.
DEFAULTS = {name: "" for name in SETTINGS if name != "HYPERCACHE_MEMORY_LIMIT"}

HAPROXY = """
global
    nbthread 1
    maxconn 400
defaults
    mode tcp
    balance roundrobin
    option redispatch
    option httpchk GET /health
    timeout connect 10s
    timeout check 10s
    timeout client 1h
    timeout server 1h
"""


@contextmanager
def behind_proxy(binary, work, nodes, **settings):
    """Yields the cluster. `cluster.address(PROXY, port)` is the proxy, which skips unready nodes as a Service does."""
    with Cluster(binary, work, [2] * nodes, **DEFAULTS | settings) as cluster:
        lines = [HAPROXY]
        for name, port in PORTS.items():
            lines += [f"listen {name}", f"bind {cluster.address(PROXY, port)}"]
            lines += [f"server n{n} {cluster.address(n, port)} check port {MANAGEMENT} fall 2" for n in cluster.processes]
        configuration = Path(work) / f"{cluster.network}-haproxy.cfg"
        configuration.write_text("\n".join(lines) + "\n")
        with running(["haproxy", "-q", "-f", configuration]):
            until("HAProxy listens", lambda: all(listens(cluster.address(PROXY, port)) for port in PORTS.values()))
            yield cluster


def environment(cluster):
    """This process' environment, with the proxy's host:port in API, REDIS and MEMCACHED."""
    return os.environ | {name: cluster.address(PROXY, port) for name, port in PORTS.items()}
