"""Runs a command against three default nodes behind a round-robin proxy: with_service.py NODE COMMAND ARGUMENT…

API, REDIS and MEMCACHED give the command the proxy's host:port for each protocol.
"""

import subprocess
import sys
import tempfile

from service import behind_proxy, environment

node, *command = sys.argv[1:]
with tempfile.TemporaryDirectory() as work, behind_proxy(node, work, 3) as cluster:
    sys.exit(subprocess.run(command, env=environment(cluster)).returncode)
