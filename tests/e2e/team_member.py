"""The team guide's fake agent: for each task, commit one file and leave another uncommitted."""

import re
import subprocess
import sys

TASK = re.compile(r"│ Fix the (\w+)\.")


def work(subject):
    """Return the shell command that does a task."""
    return (
        f"echo fixed > {subject}.txt && git add {subject}.txt && git commit -qm {subject} && echo x > {subject}.draft"
    )


if __name__ == "__main__" and (task := TASK.search(sys.stdin.read())):
    subprocess.run(["sh", "-c", work(task[1])], check=True)
    print("Fixed.")
