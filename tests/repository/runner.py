"""./test and CI's cache, in repositories of their own; the programs that suites fetch; and the stages of this repository."""

import contextlib
import fnmatch
import json
import os
import re
import runpy
import shutil
import subprocess
import sys
import tempfile
import tomllib
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
# A stage does what the variable of its name says.
STAGES = """
quick.serial.a = 'eval "$a"'
quick.parallel.b = 'eval "$b"'
slow.parallel.c = 'eval "$c"'
irrelevant = [{stages = ["[bc]"], paths = ["*.md", "tests/stages.toml"]}]
"""


class Runner(unittest.TestCase):
    def setUp(self):
        self.tree = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.cache = self.enterContext(tempfile.TemporaryDirectory())
        shutil.copy(ROOT / "test", self.tree)
        (self.tree / "tests").mkdir()
        (self.tree / "tests/stages.toml").write_text(STAGES)
        self.commit()

    def call(self, *command, **variables):
        environment = {"PATH": os.environ["PATH"], "XDG_CACHE_HOME": self.cache} | variables
        return subprocess.run(command, cwd=self.tree, env=environment, capture_output=True, text=True)

    def commit(self):
        script = "git init && git add . && git -c user.name=test -c user.email=test@test commit --allow-empty -m test"
        self.call("sh", "-c", script).check_returncode()

    def ran(self, *arguments, status=0, **variables):
        done = self.call(sys.executable, "test", *arguments, **variables)
        self.assertEqual(done.returncode, status, done.stdout + done.stderr)
        return "".join(sorted(re.findall(r"== (\w):", done.stdout)))

    def test_names_choose_groups_and_stages(self):
        self.assertEqual(self.ran(), "ab")
        self.assertEqual(self.ran("a", "slow"), "ac")
        self.assertEqual(self.ran("a", "unknown", status=2), "")

    def test_long_resumes_after_failures(self):
        self.assertEqual(self.ran("--long", a="false", c="kill $$", status=1), "abc")
        self.assertEqual(self.ran("--long"), "ac")
        self.assertEqual(self.ran("--long"), "")

    def test_long_resumes_after_an_interrupt(self):
        self.ran("--long", "quick", b="kill -INT $PPID", status=-2)
        self.assertEqual(self.ran("--long"), "bc")

    def test_a_failure_cancels_a_pass(self):
        self.ran("--long")
        self.ran("b", b="false", status=1)
        self.assertEqual(self.ran("--long"), "b")

    def test_passes_count_only_for_their_inputs(self):
        self.ran("--long")
        (self.tree / "new").touch()
        self.assertEqual(self.ran("--long"), "abc")
        self.commit()
        self.assertEqual(self.ran("--long"), "abc")

    def test_irrelevant_changes_keep_a_pass(self) -> None:
        self.ran("--long")
        (self.tree / "tests/README.md").touch()
        self.assertEqual(self.ran("--long"), "a")
        self.commit()
        self.assertEqual(self.ran("--long"), "a")
        self.commit()
        self.assertEqual(self.ran("--long"), "")

    def test_another_command_cancels_a_pass(self) -> None:
        self.ran("--long")
        (self.tree / "tests/stages.toml").write_text(STAGES.replace("$c", "$d"))
        self.assertEqual(self.ran("--long"), "ac")

    def test_list_shows_the_last_pass_on_any_commit(self):
        commits = []
        for stages in (["a", "b"], ["b"], []):
            commits.append(self.call("git", "rev-parse", "HEAD").stdout[:8])
            for stage in stages:
                self.ran(stage)
            (self.tree / commits[-1]).touch()
            self.commit()
        listed = self.call(sys.executable, "test", "--list").stdout
        self.assertRegex(listed, rf"\A- +[-\d]{{10}} {commits[0]} +quick +a .*\n- +[-\d]{{10}} {commits[1]} +quick +b .*\n- +never +slow +c ")

    def test_skips_overrides_and_edits_leave_no_record(self):
        self.ran("a", a="echo SKIPPED >>$HC_TEST_SUMMARY")
        self.ran("b", HC_SIM_SEEDS="1")
        self.ran("c", c="touch new")
        (self.tree / "new").unlink()
        self.assertEqual(self.ran("--long"), "abc")

    def test_passes_outlast_their_clone(self):
        self.ran("a")
        clone = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.call("git", "clone", ".", clone).check_returncode()
        self.tree = clone
        self.assertEqual(self.ran("--long"), "bc")

    def order(self, *arguments):
        return "".join(re.findall(r"== (\w):", self.call(sys.executable, "test", *arguments).stdout))

    def test_first_stages_precede_the_serial_ones(self):
        (self.tree / "tests/stages.toml").write_text(STAGES.replace("slow.parallel", "slow.first"))
        self.assertEqual(self.order("--long"), "cab")

    def test_depths_are_stages_of_their_groups(self):
        deeper = """'true'\nquick.parallel.b.slow.serial.long = 'false'"""
        (self.tree / "tests/stages.toml").write_text(STAGES.replace("""b = 'eval "$b"'""", f"b.command = {deeper}"))
        self.assertEqual(self.ran("quick"), "ab")
        self.assertRegex(self.call(sys.executable, "test", "slow").stdout, r"\A== b-long: false\nFAILED .*\n== c: ")

    def test_weekly_names_release_stages_and_other_groups(self):
        (self.tree / "tests/stages.toml").write_text(STAGES + 'ci = ["quick"]\nrelease.serial = {d = "", e = ""}\nslow.serial.f = ""')
        self.assertEqual(json.loads(self.call(sys.executable, "test", "--weekly").stdout), ["slow", "d", "e"])

    def test_the_rotation_begins_with_the_oldest_pass(self):
        (self.tree / "tests/stages.toml").write_text(STAGES.replace("parallel", "serial") + 'rotation = ["b", "quick"]')
        self.commit()
        self.assertEqual(self.order("--oldest", "60"), "ba")
        self.assertEqual(self.order("--oldest", "60"), "")
        os.utime(Path(self.cache, "hypercache/passed/a"), (1, 1))
        (self.tree / "new").touch()
        self.assertEqual(self.order("--oldest", "60", "b", "a", "c"), "cab")

    def test_the_rotation_names_what_it_has_no_time_for(self):
        said = self.call(sys.executable, "test", "--oldest", "1e-12", "quick").stdout
        self.assertRegex(said, r"\A\nnot run: a; last pass: never\nnot run: b; ")
        self.ran("--oldest", "0", status=2)


class Cache(unittest.TestCase):
    """Two clones of a program that prints its clone's name, and their dependency."""

    def setUp(self):
        self.work = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.package("library", "library", "lib.rs", "")
        for clone in "one", "other":
            self.package(clone, "program", "main.rs", f'fn main() {{ print!("{clone}") }}', 'library.path = "../library"')
            shutil.copytree(ROOT / ".ci", self.work / clone / ".ci")
            shutil.copy(ROOT / "rust-toolchain.toml", self.work / clone)
            subprocess.run(["cargo", "generate-lockfile", "--quiet"], cwd=self.work / clone, check=True)

    def package(self, folder, name, file, code, dependencies=""):
        (self.work / folder / "src").mkdir(parents=True)
        (self.work / folder / "src" / file).write_text(code)
        (self.work / folder / "Cargo.toml").write_text(f'[package]\nname = "{name}"\nedition = "2024"\n[dependencies]\n{dependencies}')

    def run_in(self, clone, **variables):
        """What the program prints, and what was compiled."""
        environment = os.environ | {"XDG_CACHE_HOME": str(self.work)} | variables
        command = [self.work / clone / ".ci/with-cache", "cargo", "run", "--color=never"]
        done = subprocess.run(command, env=environment, capture_output=True, text=True, check=True)
        return done.stdout, re.findall(r"Compiling (\w+)", done.stderr)

    def test_only_dependencies_are_kept(self):
        self.assertEqual(self.run_in("one"), ("one", ["library", "program"]))
        self.assertEqual(self.run_in("other"), ("other", ["program"]))

    def test_a_cache_above_its_limit_is_emptied(self):
        self.run_in("one")
        self.assertEqual(self.run_in("one", HC_CACHE_MIB="0"), ("one", ["library", "program"]))


class FetchedPrograms(unittest.TestCase):
    """A package `server` is unpacked with the dependencies that the machine lacks. Others are installed in `self.machine`."""

    def setUp(self):
        self.target, self.machine = (Path(self.enterContext(tempfile.TemporaryDirectory())).resolve() for _ in range(2))
        self.unpacked = self.target / "debian/unpacked/server"
        for folder in self.unpacked / "usr/bin", self.target / "debian/bin":
            folder.mkdir(parents=True)
        (self.unpacked / "complete").touch()

    def program(self, path, script):
        path.write_text(f"#!/bin/sh\n{script}\n")
        path.chmod(0o755)

    def link(self, name, target):
        (self.unpacked / "usr/bin" / name).symlink_to(target)

    def output(self):
        script = "name=test; source tests/support/prepare.bash; need_programs fetched-server=server; fetched-server"
        environment = os.environ | {"CARGO_TARGET_DIR": str(self.target)}
        return subprocess.check_output(["bash", "-euc", script], cwd=ROOT, env=environment, text=True)

    def test_a_program_may_link_into_an_installed_package(self):
        # So does Debian's redis-server, which takes its role from its name.
        self.program(self.machine / "tool", 'basename "$0"')
        self.link("fetched-server", os.path.relpath(self.machine / "tool", "/usr/bin"))
        self.assertEqual(self.output(), "fetched-server\n")

    def test_data_may_link_into_an_installed_package(self):
        (self.machine / "firmware").write_text("installed")
        self.program(self.unpacked / "usr/bin/fetched-server", 'cat "$(dirname "$0")/data/firmware"')
        self.link("data", "current")
        self.link("current", os.path.relpath(self.machine, "/usr/bin"))
        self.assertEqual(self.output(), "installed")

    def test_an_absolute_link_finds_what_was_unpacked(self):
        self.program(self.unpacked / "usr/bin/fetched-tool", "echo unpacked")
        self.link("fetched-server", "/usr/bin/fetched-tool")
        self.assertEqual(self.output(), "unpacked\n")


class Stages(unittest.TestCase):
    def setUp(self):
        self.rules = tomllib.loads((ROOT / "tests/stages.toml").read_text())["irrelevant"]
        with contextlib.chdir(ROOT):
            stages, self.in_ci, self.rotation = runpy.run_path("test")["read_stages"]()
        self.groups, self.names = {stage.group for stage in stages}, [stage.name for stage in stages]
        self.commands = "\n".join(stage.command for stage in stages)

    def test_names_are_unique(self):
        names = [*self.groups, *self.names]
        self.assertCountEqual(names, set(names))

    def test_rules_name_stages_that_exist(self) -> None:
        self.assertEqual([it for rule in self.rules for it in rule["stages"] if not fnmatch.filter(self.names, it)], [])

    def test_every_suite_has_a_stage(self):
        suites = {str(path.relative_to(ROOT)) for path in ROOT.glob("tests/**/run")}
        self.assertEqual(suites, set(re.findall(r"tests/\S+/run\b", self.commands)))

    def test_every_group_runs_in_ci_or_weekly(self):
        in_ci = " ".join(re.findall(r"\./test ([a-z ]+)", re.sub("#.*", "", (ROOT / ".ci/run").read_text()))).split()
        self.assertCountEqual(self.in_ci, ["quick", *(it for it in in_ci if it != "build")])
        self.assertEqual(self.groups - {*self.in_ci, "release", "sanitizers"}, set(self.rotation) - set(self.names))

    def test_a_stage_runs_every_linearizability_test(self):
        self.assertIn("tests/conformance/linearizable/run", self.commands.splitlines())

    def test_rust_tests_that_are_chosen_by_name_exist(self):
        sources = "".join(path.read_text() for path in ROOT.glob("tests/**/*.rs"))
        names = re.findall(r"--(?:skip|ignored) ([\w:]+)", self.commands) + (ROOT / "tests/long-tests.txt").read_text().split()
        self.assertEqual([name for name in names if not re.search(rf"fn \w*{name.split('::')[-1]}", sources)], [])


unittest.main()
