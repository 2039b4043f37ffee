"""Find a test in what a model has written, and in the output of a test runner."""

import re

from fleettrio.runs.audit.names import is_source, stem

_REPORT = re.compile(r"(?m)^# .*(?:\n(?:not )?ok\b.*)*|.+")
"""A line or, in TAP, a test's heading with the results of its assertions."""
_PASSED = re.compile(r"\b(?:PASS(?:ED)?|Passed)\b|(?<!not )\bok\b|[✓✔√]|=== (?:RUN|PAUSE|CONT)|\.py [.sx]+ *(?:\[|$)")
_FAILED = re.compile(r"\b(?:FAIL|ERROR|not ok)")


def named_test(gap: str) -> str:
    """Return the part of the name in `NAME: text` that the test's source and a runner's output have in common."""
    test, has_test, _ = gap.partition(": ")
    if not has_test:
        return ""
    name = re.sub(r"\[.*\]$|\(\)$", "", test.strip("`'\"* ").rpartition("::")[2])
    return name if " " in name else stem(name) if is_source(name) else name.rpartition(".")[2]


def mentions(text: str, name: str) -> bool:
    return bool(name and re.search(rf"(?<!\w){re.escape(name)}(?!\w)", text))


def failure_of_test(output: str, test: str) -> str:
    """Return a failed check's output from where it names a test, other than as one that passed, or else ""."""
    for found in _REPORT.finditer(output):
        rest = found[0].replace(test, "")
        if mentions(found[0].partition("\n")[0], test) and (_FAILED.search(rest) or not _PASSED.search(rest)):
            return output[found.start() :]
    return ""
