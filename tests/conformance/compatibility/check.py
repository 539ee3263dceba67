"""Compares the binary that $NODE names, and this tree, with every recorded release."""

import json
import os
import re
import subprocess
import tomllib
import unittest
from pathlib import Path

import commit_record
import interface
import snapshot

NODE = os.environ["NODE"]
HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]
RELEASES = sorted((HERE / "releases").iterdir(), key=lambda it: [int(part) for part in it.name.split(".")])


def stored(name):
    """The files or folders of this name in all records."""
    found = [release / name for release in RELEASES if (release / name).exists()]
    assert found, f"no release has {name}"
    return found


def expected(path):
    """What the release itself answered from that file or folder."""
    return json.loads(path.with_suffix(".json").read_text())


class Interface(unittest.TestCase):
    def test_nothing_that_a_release_offered_is_gone(self):
        records = {release.name: set((release / "interface.txt").read_text().splitlines()) for release in RELEASES}
        offered = interface.describe(NODE, ROOT, set.union(*records.values()))
        for name, recorded in records.items():
            with self.subTest(name):
                self.assertGreater(len(recorded), 500)
                self.assertFalse(recorded - offered, "gone:\n" + "\n".join(sorted(recorded - offered)))

    def test_the_defaults_of_a_release_are_accepted_as_variables_and_flags(self):
        for release in RELEASES:
            with self.subTest(release.name):
                defaults = json.loads((release / "defaults.json").read_text())
                flags = [f"-{name[10:].lower().replace('_', '-')}={value}" for name, value in defaults.items()]
                self.assertEqual("", interface.refusal(NODE, [], defaults))
                self.assertEqual("", interface.refusal(NODE, flags, {}))


class Snapshots(unittest.TestCase):
    maxDiff = None

    def check(self, name, count, **settings):
        for folder in stored(name):
            with self.subTest(folder):
                self.assertEqual(expected(folder), snapshot.read(NODE, folder, count, **settings))

    def test_a_cluster_answers_as_the_release_that_wrote_its_snapshots(self):
        for name, (count, settings) in snapshot.CLUSTERS.items():
            self.check(name, count, **settings)

    def test_one_node_with_other_cores_answers_the_same(self):
        # In these clusters each node has every key.
        self.check("snapshot", 1, cores=3)
        self.check("snapshot-slots", 1, cores=3, **snapshot.SLOTS)

    def test_a_live_commit_record_reaches_its_keys(self):
        for folder in stored("commit-record"):
            with self.subTest(folder):
                self.assertEqual(expected(folder), commit_record.read(NODE, folder))


class Backups(unittest.TestCase):
    maxDiff = None

    def test_a_backup_is_restored_as_by_the_release_that_wrote_it(self):
        for backup in stored("backup") + stored("backup.gz"):
            with self.subTest(backup):
                self.assertEqual(expected(backup), snapshot.restore(NODE, backup))


class Versions(unittest.TestCase):
    def setUp(self):
        self.version = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]

    def test_every_release_has_a_changelog_section_and_a_record(self):
        sections = re.findall(r"^## (\d+\.\d+\.\d+)(?!\S)", (ROOT / "CHANGELOG.md").read_text(), re.MULTILINE)
        # A release is recorded after its tag, so the version of this tree may lack its record.
        earlier = [name for name in reversed(sections) if name != self.version]
        self.assertEqual(earlier, [release.name for release in RELEASES])

    def test_upgrade_tests_start_from_the_last_release(self):
        self.assertEqual((RELEASES[-1] / "commit").read_text(), (ROOT / "perf" / "last-release").read_text())

    def test_the_binary_names_its_version_and_commit(self):
        printed = subprocess.run([NODE, "--version"], capture_output=True, text=True, check=True).stdout
        self.assertRegex(printed, rf"^hypercache {re.escape(self.version)} \(commit ([0-9a-f]{{12}}|unknown)\)\n$")
        if (ROOT / ".git").exists():
            self.assertNotIn("unknown", printed)
