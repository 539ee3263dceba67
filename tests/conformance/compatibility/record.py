"""Writes releases/VERSION from a release's own binary and tree: record VERSION REV BINARY."""

import json
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import commit_record
import interface
import snapshot

HERE = Path(__file__).resolve().parent
# Some fields appear only in some states. Only what every run shows is recorded.
RUNS = 3


def git(*arguments):
    return subprocess.run(["git", *arguments], cwd=HERE.parents[2], capture_output=True, check=True).stdout


def write_json(path, value):
    path.write_text(json.dumps(value, indent=1) + "\n")


def record(version, revision, binary):
    folder = HERE / "releases" / version
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir()
    (folder / "commit").write_bytes(git("rev-parse", f"{revision}^{{commit}}"))
    with tempfile.TemporaryDirectory() as tree:
        subprocess.run(["tar", "-xC", tree], input=git("archive", revision, "src", "chart"), check=True)
        facts = set.intersection(*(interface.describe(binary, Path(tree)) for _ in range(RUNS)))
    (folder / "interface.txt").write_text("".join(f"{fact}\n" for fact in sorted(facts)))
    write_json(folder / "defaults.json", interface.accepted_defaults(binary))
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


if __name__ == "__main__":
    record(*sys.argv[1:])
