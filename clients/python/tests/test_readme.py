"""The programs of the README."""

import re
import subprocess
import sys
import unittest
from pathlib import Path

from fixtures import ADDRESSES


class Readme(unittest.TestCase):
    def test_the_quick_start_prints_what_its_comments_say(self) -> None:
        readme = (Path(__file__).parent.parent / "README.md").read_text()
        programs = re.findall(r"```python\n(.*?)```", readme, re.DOTALL)
        self.assertEqual(len(programs), 2)
        for text in programs:
            program, replaced = re.subn(r"127\.0\.0\.1:2379", ADDRESSES[0], text)
            self.assertEqual(replaced, 1)
            output = subprocess.check_output([sys.executable, "-c", program], text=True, timeout=60)
            self.assertEqual(output.splitlines(), re.findall(r"  # (.*)", program))
