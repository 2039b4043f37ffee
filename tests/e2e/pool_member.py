"""The model of both members in the guide "Pools and batches".

A file in the home directory that is named after a member holds the failure with which its turns end.
"""

import os
import re
import subprocess
import sys
from pathlib import Path

from reviewer import COMMAND


def answer(prompt):
    failure, last = Path.home() / os.environ["FLEETTRIO_NAME"], Path.home() / f"task-{os.getppid()}"
    if "stopped your work" not in prompt:
        last.write_text(prompt)
    if failure.exists():
        return failure.read_text()
    task = last.read_text()
    if "src/cart.py" in task:
        short = re.search(r"end of (\w{8})", task)[1]
        subprocess.run([*COMMAND, "reply", short, "--failed", "src/cart.py does not exist"], check=True)
    return f"{file[1]} has no problems." if (file := re.search(r"│ Review (\S+)\.", task)) else "All 212 tests pass."


if __name__ == "__main__":
    print(answer(sys.stdin.read()))
