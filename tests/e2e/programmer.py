"""The tutorial's fake model: write the module that a prompt asks for, and a test of it."""

import re
import sys
from pathlib import Path

REPORT = """import sys
from count import count
from longest import longest

def report(text):
    return f"{}"

if __name__ == "__main__":
    print(report(sys.argv[1]))
"""
TEST = """import unittest
from {0} import {0}

class Test(unittest.TestCase):
    def test_{0}(self):
        self.assertEqual({0}("Not to be"), {1!r})
"""
WORK = {
    "Count the words.": ("count", "from words import split\n\ndef count(text):\n    return len(split(text))\n", 3),
    "Find the longest word.": (
        "longest",
        'from words import split\n\ndef longest(text):\n    return max(split(text), key=len, default="")\n',
        "not",
    ),
    "Print a report.": ("report", REPORT.format("{count(text)} {longest(text)}"), "3 not"),
}
FOLLOW_UP = ("report", REPORT.format("{count(text)} words, longest: {longest(text)}"), "3 words, longest: not")


def main():
    prompt = sys.stdin.read()
    if "Verify work that" in prompt:
        for n in re.findall(r"=== Task (\d+) ===", prompt):
            print(f"Task {n}: done")
        return

    own = prompt.partition("Do only your own task")[0]
    (work,) = (WORK[title] for title in WORK if title in own)
    name, code, expected = FOLLOW_UP if "Print one line" in prompt else work
    Path(f"{name}.py").write_text(code)
    Path(f"test_{name}.py").write_text(TEST.format(name, expected))
    print(f"I wrote {name}.py, with a test.")


if __name__ == "__main__":
    main()
