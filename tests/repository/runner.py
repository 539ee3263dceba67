"""./test itself, in a repository with stages of its own; and the stages of this one."""

import fnmatch
import os
import re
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
        shutil.copy(ROOT / "test", self.tree)
        (self.tree / "tests").mkdir()
        (self.tree / "tests/stages.toml").write_text(STAGES)
        (self.tree / ".gitignore").write_text("target")
        self.commit()

    def call(self, *command, **variables):
        environment = {"PATH": os.environ["PATH"]} | variables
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


class Stages(unittest.TestCase):
    def setUp(self):
        self.groups = tomllib.loads((ROOT / "tests/stages.toml").read_text())
        self.rules = self.groups.pop("irrelevant")
        self.stages = [stage for modes in self.groups.values() for stages in modes.values() for stage in stages.items()]
        self.commands = "\n".join(command for _, command in self.stages)

    def test_names_are_unique(self):
        names = [*self.groups, *(name for name, _ in self.stages)]
        self.assertCountEqual(names, set(names))

    def test_rules_name_stages_that_exist(self) -> None:
        names = [name for name, _ in self.stages]
        self.assertEqual([it for rule in self.rules for it in rule["stages"] if not fnmatch.filter(names, it)], [])

    def test_every_suite_has_a_stage(self):
        suites = {str(path.relative_to(ROOT)) for path in ROOT.glob("tests/*/*/run")}
        self.assertEqual(suites, set(re.findall(r"tests/\S+/run\b", self.commands)))

    def test_every_group_runs_in_ci_or_weekly(self):
        in_ci = " ".join(re.findall(r"\./test ([a-z ]+)", re.sub("#.*", "", (ROOT / ".ci/run").read_text()))).split()
        weekly = re.search(r"part: \[([^]]*)", (ROOT / ".github/workflows/weekly.yml").read_text())[1].replace(",", "").split()
        of_release = [name for stages in self.groups.pop("release").values() for name in stages]
        self.assertCountEqual([*self.groups, *of_release], ["quick", *(it for it in in_ci if it != "build"), *weekly])

    def test_a_stage_runs_every_linearizability_test(self):
        self.assertIn("tests/conformance/linearizable/run", self.commands.splitlines())

    def test_rust_tests_that_are_chosen_by_name_exist(self):
        sources = "".join(path.read_text() for path in ROOT.glob("tests/**/*.rs"))
        names = re.findall(r"--(?:skip|ignored) ([\w:]+)", self.commands) + (ROOT / "tests/long-tests.txt").read_text().split()
        self.assertEqual([name for name in names if not re.search(rf"fn \w*{name.split('::')[-1]}", sources)], [])


unittest.main()
