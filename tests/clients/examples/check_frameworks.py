"""The applications of examples/frameworks/: what one run has computed, the next finds on another node.

    REDIS=… KEPT=… MAVEN=… PYTHON=… python3 -m unittest check_frameworks
"""

import os
import shutil
import subprocess
import unittest
from pathlib import Path

FRAMEWORKS = Path(__file__).parents[3] / "examples" / "frameworks"
NODES = os.environ["REDIS"].split()
KEPT = Path(os.environ["KEPT"])
# Enough to fetch packages and to compile on a busy machine.
RUN_S_MAX = 600


class Frameworks(unittest.TestCase):
    def run_in(self, folder, *command, **environment):
        ran = subprocess.run(
            command, cwd=folder, env=os.environ | environment, capture_output=True, text=True, timeout=RUN_S_MAX
        )
        self.assertEqual(ran.returncode, 0, ran.stdout + ran.stderr)
        # Maven ends colours that it has not begun.
        return ran.stdout.replace("\x1b[0m", "")

    def use(self, name, *command, install=None):
        # What is fetched and built stays out of the tree.
        folder = shutil.copytree(FRAMEWORKS / name, KEPT / name, dirs_exist_ok=True)
        if install:
            self.run_in(folder, *install)
        database = sorted(path.name for path in FRAMEWORKS.iterdir()).index(name)
        printed = [self.run_in(folder, *command, REDIS_URL=f"redis://{node}/{database}") for node in NODES[:2]]
        self.assertEqual(printed, ["counting\nsold: 42\n", "sold: 42\n"])

    def test_django(self):
        self.use("django", os.environ["PYTHON"], "report.py")

    def test_go(self):
        self.use("go", "go", "run", ".")

    def test_node(self):
        self.use("node", "node", "report.js", install=["npm", "install", "--no-audit", "--no-fund"])

    def test_rails(self):
        self.use("rails", "ruby", "report.rb")

    def test_spring(self):
        maven = ["mvn", "--batch-mode", "--quiet", f"-Dmaven.repo.local={os.environ['MAVEN']}"]
        self.use("spring", *maven, "spring-boot:run")
