"""Writes the archive of a release, and names.txt, from its own binary and tree: record VERSION REV BINARY."""

import json
import subprocess
import sys
import tempfile
from pathlib import Path

import archives
import commit_record
import interface
import manual
import snapshot

HERE = Path(__file__).resolve().parent
# Some fields appear only in some states. Only what every run shows is recorded.
RUNS = 3


def git(*arguments):
    return subprocess.run(["git", *arguments], cwd=HERE.parents[2], capture_output=True, check=True).stdout


def write_json(path, value):
    path.write_text(json.dumps(value, indent=1) + "\n")


def record_names(revision, binary, tree):
    subprocess.run(["tar", "-xC", tree], input=git("archive", revision, "README.md", "chart", "docs", "src"), check=True)
    facts = set.intersection(*(interface.describe(binary, tree) for _ in range(RUNS)))
    (HERE / "names.txt").write_text("".join(f"{fact}\n" for fact in sorted(manual.shown(facts, tree))))


def record_data(revision, binary, folder):
    (folder / "commit").write_bytes(git("rev-parse", f"{revision}^{{commit}}"))
    for name, (count, settings) in snapshot.CLUSTERS.items():
        (folder / name).mkdir()
        # Backups do not depend on the placement.
        backup = folder / "backup.gz" if name == "snapshot-slots" else None
        snapshot.write(binary, folder / name, count, backup, **settings)
        write_json(folder / f"{name}.json", snapshot.read(binary, folder / name, count, **settings))
    write_json(folder / "backup.json", snapshot.restore(binary, folder / "backup.gz"))
    committed = commit_record.write(binary, folder / "commit-record")
    assert commit_record.read(binary, folder / "commit-record") == committed
    write_json(folder / "commit-record.json", committed)


def record(version, revision, binary):
    with tempfile.TemporaryDirectory() as tree, tempfile.TemporaryDirectory() as folder:
        record_names(revision, binary, Path(tree))
        record_data(revision, binary, Path(folder))
        archives.pack(version, folder)


if __name__ == "__main__":
    record(*sys.argv[1:])
