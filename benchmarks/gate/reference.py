"""Fixed workloads that show how many instructions this build of Python and SQLite needs.

A build with profile-guided optimisation needs 20 % fewer instructions for a command, and 8 % fewer for a message.
Dividing by a similar workload from the standard library makes one set of bounds valid for every build.
"""

import os
import pathlib
import sys

from benchmarks.gate.cachegrind import REPEATABLE, Cachegrind, run_to_end

_IMPORTS = "import dataclasses, difflib, json, pathlib, socket, sqlite3, textwrap\n"
_WORK = """
store = sqlite3.connect(":memory:")
store.execute("CREATE TABLE line(id TEXT PRIMARY KEY, text)")
text = " ".join(f"word{number % 97}" for number in range(150))
for turn in range(20):
    lines = difflib.unified_diff(textwrap.wrap(text, 30), textwrap.wrap(text, 40))
    rows = [(f"{number}-{turn}-{copy}", line) for number, line in enumerate(lines) for copy in range(2)]
    store.executemany("INSERT INTO line VALUES (?, ?)", rows)
"""


def count_program(folder: pathlib.Path, code: str) -> int:
    """Return the instructions of a Python program, including start-up. Raises `CountingFailed`."""
    counter = Cachegrind(folder)
    for prefix in ((), counter.command):
        pid = run_to_end([*prefix, sys.executable, "-P", "-c", code], {**os.environ, **REPEATABLE}, folder)
    return counter.instructions(pid)


def count_references(folder: pathlib.Path) -> dict[str, float]:
    """Return the instructions of `imports`, which resembles a command, and of `work`, which resembles the daemon."""
    imports = count_program(folder, _IMPORTS)
    return {"imports": imports, "work": count_program(folder, _IMPORTS + _WORK) - imports}
