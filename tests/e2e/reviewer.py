"""The manual's fake agent: check the diff in a message against three rules."""

import re
import subprocess
import sys

COMMAND = (sys.executable, "-P", "-m", "fleettrio")
RULES = (
    (r"except\s*:", "bare except hides every error, even Ctrl-C; catch a specific one"),
    (r"def .*=\s*(\[\]|\{\})", "mutable default is shared between calls; create it inside"),
    (r"==\s*None", "compare with `is None`"),
)


def review(diff: str) -> list[str]:
    found, name, number = [], "", 0
    for line in diff.splitlines():
        if line.startswith("+++ "):
            name = line.removeprefix("+++ ").removeprefix("b/")
        elif hunk := re.match(r"@@ -\S+ \+(\d+)", line):
            number = int(hunk[1]) - 1
        elif line.startswith(("+", " ")):
            number += 1
            found += [
                f"{name}:{number}: {advice}" for rule, advice in RULES if line.startswith("+") and re.search(rule, line)
            ]
    return sorted(found, key=lambda text: "error" not in text)


def fleettrio(*arguments: str) -> str:
    return subprocess.run([*COMMAND, *arguments], stdout=subprocess.PIPE, check=True, encoding="utf-8").stdout


def main() -> None:
    # Search the whole input: a hook may have added text around the frame.
    footer = re.search(r"\[fleettrio [0-9a-f]+\] end of ([0-9a-f]{8}) ", sys.stdin.read())
    if footer is None:
        return
    text = fleettrio("show", footer[1], "--body")
    findings = "\n".join(review(text)) or "nothing found"
    subprocess.run([*COMMAND, "reply", footer[1], "-"], input=findings.encode(), stdout=subprocess.DEVNULL, check=True)


if __name__ == "__main__":
    main()
