"""Checks that a binary names its commit and serves a value: serve.py BINARY COMMIT."""

import subprocess
import sys

from launch import cluster

binary, commit = sys.argv[1:]
version = subprocess.run([binary, "--version"], capture_output=True, text=True, check=True).stdout
assert commit[:12] in version, version
with cluster(binary, 1) as (node,):
    node.http("api", "PUT", "/v1/cache/greeting", "hello")
    assert node.http("api", "GET", "/v1/cache/greeting")[1] == b"hello"
print(f"install: {version.strip()} serves")
