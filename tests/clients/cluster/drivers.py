"""The clients, each in a process of its own that runs the commands on its standard input.

A driver's arguments are the client, `cluster` or `sentinel`, a host, a port, a timeout and a refresh period. The last two
are in seconds, and 0 leaves the client's defaults. PASSWORD, TLS and SCRIPT are in its environment, for glide ZONE, and for
Redisson RESOLVER, to give the password by a credentials resolver. It prints `connected`,
and then one line for each command: the values, or `!` and the error that an application would get.

    get, set, incr, mget, del, dbsize, flushall     as in Redis, on the whole cluster
    pipeline KEY...                                 increments the keys in one pipeline
    multi KEY                                       increments the key twice in a transaction
    evalsha KEY                                     loads SCRIPT and runs it
    publish CHANNEL, spublish CHANNEL               subscribes, publishes `hello`, and prints what arrives
    listen CHANNEL...                               subscribes to sharded channels, and stays subscribed
    heard                                           the messages that have arrived there since the last call
    clear                                           (Spring, Redisson) deletes the keys that begin with the client's name and `::`
    servers                                         (Socket.IO) how many servers answer a question to all
    scan                                            lists the keys of all shards
    cached KEY                                      (rueidis) the value, and whether the client's cache had it
    refresh                                         reads the topology again

With `plain` in place of `cluster`, a client has its defaults, reads TOKEN_FILE for each new connection, and offers
setnx, del, incr and expire, each with only a key.
"""

import os
import re
import select
import subprocess
import sys
import tempfile
from contextlib import suppress
from pathlib import Path

from nodes import GUARD_S, dies_with_us

KEPT = os.environ["KEPT"]
ALL_NAMES = os.environ["CLIENTS"].split()
# These have only the commands of check_rollout.py.
PARTIAL = {"lettuce-replicas", "redisson", "spring", "socket.io", "phpredis", "phpredis-requests"}
NAMES = [name for name in ALL_NAMES if name not in PARTIAL]
PHP = ["php", "-d", "redis.clusters.cache_slots=1", "-d", "display_errors=stderr", "driver.php"]
PYTHON = [sys.executable, "driver.py"]
NODE_JS = ["node", f"{KEPT}/driver.mjs"]
GO = [f"{KEPT}/driver"]
JAVA = ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", f"{KEPT}/classes:{KEPT}/jars/*", "Driver"]
PROGRAMS = {
    "redis-py": PYTHON,
    "glide": PYTHON,
    "ioredis": NODE_JS,
    "node-redis": NODE_JS,
    "go-redis": GO,
    "rueidis": GO,
    "lettuce": JAVA,
    "jedis": JAVA,
    "lettuce-replicas": JAVA,
    "redisson": JAVA,
    "spring": JAVA,
    "socket.io": NODE_JS,
    "phpredis": PHP,
    "phpredis-requests": PHP,
}
SCRIPT = "return redis.call('INCRBY', KEYS[1], 10)"

REDIRECT = re.compile(r"MOVED|\bASK\b|Moved|[Rr]edirect|TTL exhausted")
REPLY = re.compile(r"\b(ERR|TRYAGAIN|NOREPLICAS|UNKNOWN|LOADING|READONLY|CLUSTERDOWN|CROSSSLOT)\b|ResponseError|ReplyError")
# The last is how Jedis reports a pipeline whose connection broke.
CONNECTION = re.compile(
    r"(?i)time(d )?out|deadline exceeded|closed|closing|refused|reset|broken ?pipe|EOF|connect|Please close pipeline"
)


class Failed(Exception):
    """An error that reached the application."""

    @property
    def kind(self):
        """What is not known to be a failed connection counts as a reply."""
        text = str(self)
        if REDIRECT.search(text):
            return "redirect"
        return "connection" if CONNECTION.search(text) and not REPLY.search(text) else "reply"


def make_certificate(folder, hosts):
    """Writes tls.crt and tls.key. Returns the environment with which the drivers use TLS and trust it."""
    certificate, store = Path(folder) / "tls.crt", Path(folder) / "trusted.p12"
    commands = [
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -keyout tls.key -out tls.crt -subj /CN=test"
        f" -addext basicConstraints=critical,CA:FALSE -addext subjectAltName={','.join(f'IP:{host}' for host in hosts)}"
    ]
    if any(PROGRAMS[name] is JAVA for name in NAMES):
        commands.append("keytool -importcert -noprompt -file tls.crt -keystore trusted.p12 -storepass public")
    for command in commands:
        subprocess.run(command.split(), cwd=folder, check=True, capture_output=True)
    return {
        "TLS": "1",
        "SSL_CERT_FILE": str(certificate),
        "NODE_EXTRA_CA_CERTS": str(certificate),
        "JAVA_TOOL_OPTIONS": f"-Djavax.net.ssl.trustStore={store} -Djavax.net.ssl.trustStorePassword=public",
    }


class Driver:
    def __init__(self, name, address, environment=None, mode="cluster", timeout_s=GUARD_S // 2, refresh_s=0):
        self.name = name
        self.log = tempfile.TemporaryFile("a+")
        self.process = subprocess.Popen(
            [*PROGRAMS[name], name, mode, *address.split(":"), str(timeout_s), str(refresh_s)],
            env={"PATH": os.environ["PATH"], "SCRIPT": SCRIPT} | (environment or {}),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=self.log,
            text=True,
            preexec_fn=dies_with_us,
        )

    def __enter__(self):
        try:
            self.read("connect")
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_):
        with suppress(BrokenPipeError), self.log, self.process:
            self.process.kill()

    def read(self, command, guard_s=GUARD_S):
        answered, _, _ = select.select([self.process.stdout], [], [], guard_s)
        if answered and (line := self.process.stdout.readline()):
            return line
        # A late answer would be taken for the next one.
        self.process.kill()
        self.log.seek(0)
        raise AssertionError(f"{self.name} {'ended' if answered else 'hangs'} at `{command}`: {self.log.read()[-3000:]}")

    def __call__(self, *words, guard_s=GUARD_S):
        """The values that a command returns."""
        print(*words, file=self.process.stdin, flush=True)
        line = self.read(words[0], guard_s)
        if line.startswith("!"):
            raise Failed(line[1:].strip())
        return line.split()
