"""The programs of the README, the recipes and the tutorial."""

import contextlib
import os
import re
import signal
import subprocess
import sys
import tempfile
import time
import unittest
from pathlib import Path

from fixtures import ADDRESSES, private_host

PACKAGE = Path(__file__).parent.parent
# Seconds after which a program counts as stuck.
PATIENCE = 90


class Documents(unittest.TestCase):
    def check_program(self, program: str) -> None:
        """Runs a program, whose comments say what it prints."""
        expected = re.findall(r"print\(.*  # (.*)", program)
        self.assertTrue(expected)
        command = [sys.executable, "-c", program]
        output = subprocess.check_output(command, text=True, timeout=PATIENCE)
        self.assertEqual(output.splitlines(), expected)

    def test_the_readme(self) -> None:
        readme = (PACKAGE / "README.md").read_text()
        *programs, tests = re.findall(r"```python\n(.*?)```", readme, re.DOTALL)
        self.assertEqual(len(programs), 3)
        for program in programs:
            self.check_program(program.replace("127.0.0.1:2379", ADDRESSES[0]))
        folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        # The second copy passes only on a cluster of its own.
        for name in ("test_one.py", "test_two.py"):
            (folder / name).write_text(tests)
        report = subprocess.check_output([sys.executable, "-m", "pytest"], cwd=folder, text=True)
        self.assertIn("2 passed", report)

    def test_the_recipes(self) -> None:
        recipes = list(PACKAGE.glob("recipes/*.py"))
        self.assertEqual(len(recipes), 6)
        for recipe in recipes:
            with self.subTest(recipe.name):
                self.check_program(recipe.read_text())

    def test_the_tutorial(self) -> None:
        tutorial = (PACKAGE / "tutorial.md").read_text()
        tutorial = tutorial.replace("kiva ctl ", "kiva ctl --schedulers 127.0.0.1:2379 ")
        tutorial = tutorial.replace("127.0.0.1", private_host())
        folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        terminal = self.enterContext(contextlib.closing(Terminal(folder)))
        for language, block in re.findall(r"```(\w+)\n(.*?)```", tutorial, re.DOTALL):
            if language == "python":
                with (folder / re.findall(r"\w+\.py", block)[0]).open("a") as file:
                    file.write(block)
                continue
            for typed, expected in re.findall(r"\$ (.*\n(?:> .*\n)*)((?:[^$].*\n)*)", block):
                command = typed.replace("\n> ", "\n")
                output = terminal.run(command)
                # A reader looks at a log again until it has the line.
                deadline = time.monotonic() + (PATIENCE if command.startswith("tail") else 0)
                while output != expected and time.monotonic() < deadline:
                    output = terminal.run(command)
                self.assertEqual(output, expected, command + (folder / "errors").read_text())
        self.assertRegex((folder / "sign.log").read_text(), "(WrongCluster|Unavailable)Error")


class Terminal:
    """A shell that ends with all its jobs, at the latest when this process does."""

    def __init__(self, folder: Path) -> None:
        (folder / "kiva").symlink_to(os.environ["KIVA_BIN"])
        path = f"{folder}:{Path(sys.executable).parent}:{os.environ['PATH']}"
        self._shell = subprocess.Popen(
            ["timeout", str(3 * PATIENCE), "bash"],
            cwd=folder,
            env=os.environ | {"PATH": path, "TMPDIR": str(folder)},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            start_new_session=True,
        )
        self.run("exec 2>errors; trap 'kill -9 0' EXIT\n")

    def run(self, command: str) -> str:
        """Returns the output of a command, followed by its exit status unless that is zero."""
        assert self._shell.stdin and self._shell.stdout
        # The output may end within a line: `tail` can read a log between two writes of a `print`.
        report = r"printf '\nstatus %d\n' $?"
        print(f"{{ {command} }} </dev/null; {report}", file=self._shell.stdin, flush=True)
        output = ""
        for line in self._shell.stdout:
            if line.startswith("status "):
                return output.removesuffix("\n") + line.removesuffix("status 0\n")
            output += line
        raise TimeoutError(command)

    def close(self) -> None:
        os.killpg(self._shell.pid, signal.SIGKILL)
        self._shell.communicate()
