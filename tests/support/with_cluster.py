"""Has a command use a cluster of real nodes: with_cluster.py NODE COMMAND ARGUMENT…

API, REDIS and MEMCACHED tell the command where the nodes are: host:port of each, with spaces between.
"""

import os
import subprocess
import sys
import tempfile

from nodes import API, MEMCACHED, REDIS, Cluster

NODES = 3

node, *command = sys.argv[1:]
with tempfile.TemporaryDirectory() as work, Cluster(node, work, [2] * NODES) as cluster:
    ports = {"API": API, "REDIS": REDIS, "MEMCACHED": MEMCACHED}
    addresses = {
        name: " ".join(cluster.address(number, port) for number in range(1, NODES + 1)) for name, port in ports.items()
    }
    sys.exit(subprocess.run(command, env=os.environ | addresses).returncode)
