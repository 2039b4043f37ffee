"""pytest plugin that applies the `slow` marker to the tests listed in tests/slow.txt."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.support.sampling import SAMPLE

TESTS = Path(__file__).resolve().parents[2]


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    lines = (TESTS / "slow.txt").read_text(encoding="utf-8").splitlines()
    is_whole_suite = [Path(argument).resolve() for argument in config.args] == [TESTS]
    is_whole_suite &= not config.getoption("ignore") and not config.getoption("lf", False)
    slow: set[pytest.Item] = set()
    for rule in (line for line in lines if line and not line.startswith("#")):
        pattern = re.compile("tests/" + re.escape(rule.lstrip("!~")).replace(r"\*", ".*"))
        matched = [item for item in items if pattern.match(item.nodeid)]
        if is_whole_suite and not matched:
            # Otherwise renaming a test would silently move it to the other tier.
            problem = f"this line matches no test; update or remove it: {rule}"
            config.hook.pytest_collectreport(report=pytest.CollectReport("tests/slow.txt", "failed", problem, []))
        if rule.startswith("!"):
            slow.difference_update(matched)
        elif rule.startswith("~"):
            quick = [item for item in matched if item not in slow]
            slow.update(set(quick) - set(quick[::SAMPLE]))
        else:
            slow.update(matched)
    for item in slow:
        item.add_marker(pytest.mark.slow)
