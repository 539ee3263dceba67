"""Holds the binary that $NODE names, and this tree, to the names of the last release and the data of all releases."""

import json
import os
import re
import subprocess
import tempfile
import tomllib
import unittest
from pathlib import Path

import archives
import commit_record
import interface
import snapshot
from launch import cluster

NODE = os.environ["NODE"]
HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]
# The folder of each release's unpacked archive, the oldest first.
RELEASES = []

# Retired names have no effect, and no help lists them. These are the values that they had.
RETIRED_SETTINGS = {
    "HYPERCACHE_HTTP_SEMANTICS": ("legacy", "standard"),
    "HYPERCACHE_DRAIN_WRITES": ("refuse", "serve"),
    "HYPERCACHE_REFUSE_UNKEPT_LOCKS": ("false", "true"),
    "HYPERCACHE_SCRIPT_ORDER": ("key", "connection"),
    "HYPERCACHE_TOURS": ("false", "true"),
}
RETIRED_OPTION_OF_COPY = "--source-management"


def setUpModule():
    work = Path(unittest.enterModuleContext(tempfile.TemporaryDirectory()))
    for version in archives.versions():
        archives.unpack(version, work / version)
        RELEASES.append(work / version)


def flag_of(setting):
    return setting.replace("HYPERCACHE_", "--").replace("_", "-").lower()


def is_retired(fact):
    """The chart's values are not: its schema has to name all that it accepts."""
    names = [*RETIRED_SETTINGS, *map(flag_of, RETIRED_SETTINGS), RETIRED_OPTION_OF_COPY]
    return not fact.startswith("value ") and any(name in fact for name in names)


def stored(name):
    """The files or folders of this name in all archives."""
    found = [release / name for release in RELEASES if (release / name).exists()]
    assert found, f"no release has {name}"
    return found


def expected(path):
    """What the release itself answered from that file or folder."""
    return json.loads(path.with_suffix(".json").read_text())


class Names(unittest.TestCase):
    def assert_succeeds(self, *words, **variables):
        ran = subprocess.run([NODE, *words], env=variables, capture_output=True, text=True, check=False)
        self.assertEqual(ran.returncode, 0, ran.stderr)

    def test_what_the_manual_of_the_last_release_shows_is_offered(self):
        shown = {fact for fact in (HERE / "names.txt").read_text().splitlines() if not is_retired(fact)}
        self.assertGreater(len(shown), 500)
        gone = shown - interface.describe(NODE, ROOT, shown)
        self.assertFalse(gone, "gone:\n" + "\n".join(sorted(gone)))

    def test_retired_settings_are_accepted_as_variables_and_flags(self):
        for name, values in RETIRED_SETTINGS.items():
            for value in values:
                with self.subTest(f"{name}={value}"):
                    self.assert_succeeds("--check-config", **{name: value})
                    self.assert_succeeds("--check-config", f"{flag_of(name)}={value}")

    def test_copy_accepts_its_retired_option(self):
        with cluster(NODE, 1) as (node,):
            self.assert_succeeds("copy", RETIRED_OPTION_OF_COPY, f"http://{node.listeners['mgmt']}", node.url, "/dev/null")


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

    def test_a_change_does_not_pass_a_live_commit_record(self):
        for folder in stored("commit-record"):
            with self.subTest(folder):
                self.assertEqual(expected(folder)[0] + "+", commit_record.append(NODE, folder))


class Backups(unittest.TestCase):
    maxDiff = None

    def test_a_backup_is_restored_as_by_the_release_that_wrote_it(self):
        for backup in stored("backup") + stored("backup.gz"):
            # The backup comes from the other placement. Releases up to 0.12.0 then invalidated nothing.
            invalidated = {"after invalidating their tags": ["404", "404"]}
            with self.subTest(backup):
                self.assertEqual(expected(backup) | invalidated, snapshot.restore(NODE, backup))


class Versions(unittest.TestCase):
    def setUp(self):
        self.version = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]

    def test_the_last_release_of_the_changelog_has_an_archive(self):
        sections = re.findall(r"^## (\d+\.\d+\.\d+)(?!\S)", (ROOT / "CHANGELOG.md").read_text(), re.MULTILINE)
        # A release is recorded after its tag, so the version of this tree may lack its archive.
        self.assertEqual(next(name for name in sections if name != self.version), RELEASES[-1].name)

    def test_no_archive_is_missing(self):
        numbers = [tuple(map(int, release.name.split("."))) for release in RELEASES]
        # The first release stored nothing.
        for (major, minor, patch), following in zip([(0, 1, 0), *numbers], numbers, strict=False):
            self.assertIn(following, [(major, minor, patch + 1), (major, minor + 1, 0), (major + 1, 0, 0)])

    def test_upgrade_tests_start_from_the_last_release(self):
        self.assertEqual((RELEASES[-1] / "commit").read_text(), (ROOT / "perf" / "last-release").read_text())

    def test_the_binary_names_its_version_and_commit(self):
        printed = subprocess.run([NODE, "--version"], capture_output=True, text=True, check=True).stdout
        self.assertRegex(printed, rf"^hypercache {re.escape(self.version)} \(commit ([0-9a-f]{{12}}|unknown)\)\n$")
        if (ROOT / ".git").exists():
            self.assertNotIn("unknown", printed)
