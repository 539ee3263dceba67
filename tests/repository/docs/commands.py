"""Runs the commands of the pages as their readers would: commands.py NODE SCRATCH.

A reader has two terminals in one folder. A server holds the first until Ctrl-C, which comes when
the next is started; everything else is typed in the second. So neither knows what was set in the
other.
"""

import os
import re
import select
import shutil
import signal
import subprocess
import sys
from collections import Counter
from pathlib import Path

from nodes import GUARD_S, dies_with_us, until
from protocols import ask_http
from pages import PAGES, ROOT, broken_links, commands

# What holds a terminal.
SERVER = re.compile(r"(\w+=.*\s)?(hypercache|cargo run --release|\./perf/cluster)", re.DOTALL)
# Programs of this tree that a command or a comment names.
PROGRAM = re.compile(r"(?<![\w/])(?:\./)?((?:perf|fuzz|tests)/[\w./-]*\w)|--(bin|bench) ([\w-]+)")
# What nobody set is an error. So is an unquoted `?` or `*` that fits no file, as in zsh.
SHELL = "set -u -o pipefail; shopt -s failglob\n"
# Has the tests' own build take the place of a release.
CARGO = """#!/usr/bin/env bash
case "$*" in
"run --release") exec hypercache ;;
"build --release --bin hypercache") exit ;;
"metadata "*) exec echo '{{"target_directory":"{target}"}}' ;;
esac
echo "no build stands in for: cargo $*" >&2
exit 1
"""


class Reader:
    """Has the terminals, and the folder of one page."""

    def __init__(self, folder, environment):
        self.folder, self.environment = folder, environment
        self.server = self.serves = None
        folder.mkdir()
        for entry in ROOT.iterdir():
            (folder / entry.name).symlink_to(entry)
        self.log, self.out, self.errors = (folder.with_suffix(f".{name}") for name in ("log", "out", "err"))
        self.shell = subprocess.Popen(["bash"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True,
                                      start_new_session=True, **self.options())
        self.shell.stdin.write(SHELL)

    def options(self):
        return {"cwd": self.folder, "env": self.environment, "preexec_fn": dies_with_us}

    def serve(self, command):
        """Starts a server in the place of the one there is."""
        self.stop()
        with open(self.log, "wb") as log:
            self.server = subprocess.Popen(["bash", "-c", SHELL + command], start_new_session=True,
                                           stdin=subprocess.DEVNULL, stdout=log, stderr=log, **self.options())
        self.serves = command
        until(command, lambda: self.is_ready() or self.server.poll() is not None)
        assert self.server.poll() is None, f"it does not serve: {self.log.read_text()}"

    def is_ready(self):
        """As a reader sees it, who is slower than any node."""
        log = self.log.read_text()
        if '"message":"serving"' not in log:
            return re.search("^ready: ", log, re.MULTILINE)
        if "HYPERCACHE_SEEDS" in self.serves:
            # It waits for them.
            return True
        return ask_http("localhost:8081", "GET", "/health").status == 200

    def stop(self, by=signal.SIGINT):
        if self.server:
            server, self.server = self.server, None
            os.killpg(server.pid, by)
            # A program that does nothing at Ctrl-C ends by the signal.
            well = server.wait(GUARD_S) in (0, -by, 128 + by)
            assert well, f"it does not end well: {self.log.read_text()[-2000:]}"

    def type(self, command):
        """Runs a command in the second terminal; gives what it prints."""
        if "curl -N" in command:
            # It has no end: the first line is enough.
            command = f"grep --max-count 1 . < <({command}\n)"
        self.shell.stdin.write(f"{{ {command}\n}} >{self.out} 2>{self.errors} </dev/null\necho $?\n")
        self.shell.stdin.flush()
        assert select.select([self.shell.stdout], [], [], GUARD_S)[0], "it does not end"
        status = self.shell.stdout.readline().strip()
        assert status == "0", f"status {status or 'unknown, the shell has ended'}: {self.errors.read_text()}"
        return self.out.read_text()


def check(command, reader):
    if command.given and command.given != reader.serves:
        reader.serve(command.given)
    if SERVER.fullmatch(command.text):
        reader.serve(command.text)
        return
    printed = reader.type(command.text)
    if command.prints:
        wanted = re.escape(command.prints.strip()).replace("…", ".*")
        assert re.fullmatch(wanted, printed.strip(), re.DOTALL), f"it prints {printed}"


def check_programs(text):
    """That the programs of this tree exist which a command names that is not run."""
    for path, kind, name in PROGRAM.findall(text):
        places = {"bin": [f"perf/src/bin/{name}.rs"], "bench": [f"benches/{name}.rs", f"benches/{name}/main.rs"]}
        assert name == "hypercache" or any((ROOT / it).exists() for it in places.get(kind, [path])), "it is not there"


def prepare(node, scratch):
    """The environment of a reader who has built this tree."""
    home, programs = scratch / "home", scratch / "release"
    home.mkdir()
    programs.mkdir()
    # An answer that is an error is one for curl, too.
    (home / ".curlrc").write_text("fail\nsilent\nshow-error\n")
    (programs / "hypercache").symlink_to(node)
    (programs / "cargo").write_text(CARGO.format(target=scratch))
    # It prints to a file as it does to a terminal.
    (programs / "redis-cli").write_text(f'#!/bin/sh\nexec {shutil.which("redis-cli")} --no-raw "$@"\n')
    for program in ("cargo", "redis-cli"):
        (programs / program).chmod(0o755)
    # A machine may be slower than those that nodes are made for: none is taken for dead by its peers.
    kept = {"HYPERCACHE_PEER_TIMEOUT": "30s"}
    return kept | {"HOME": str(home), "PATH": f"{programs}:{os.environ['PATH']}", "LANG": "C.UTF-8"}


def main(node, scratch):
    # The commands of the pages must reach only our own nodes.
    assert b"commands.py" in Path("/proc/1/cmdline").read_bytes(), "only in a PID namespace: tests/repository/docs/run"
    # A shell's background job ignores SIGINT, and so would the servers. They do not inherit a handler.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    environment = prepare(node, scratch)
    failures, run, left_out = [], 0, Counter()
    for number, page in enumerate(PAGES):
        failures += broken_links(page)
        reader = Reader(scratch / f"page{number}", environment)
        try:
            for command in commands(page):
                if command.not_run:
                    check_programs(f"{command.text} {command.not_run}")
                    left_out[command.not_run] += 1
                else:
                    check(command, reader)
                    run += 1
            reader.stop()
        except AssertionError as error:
            # What follows on the page builds on it.
            failures.append(f"{command.place}: {command.text}\n    {error}")
            reader.stop(signal.SIGKILL)
        # Its background jobs would keep the ports of the next page.
        os.killpg(reader.shell.pid, signal.SIGKILL)
    if failures:
        sys.exit("\n".join(failures))
    print(f"docs: {run} commands do what the pages say; {left_out.total()} are not run:")
    for why, count in left_out.most_common():
        print(f"  {count:3} {why}")


if __name__ == "__main__":
    main(Path(sys.argv[1]), Path(sys.argv[2]))
