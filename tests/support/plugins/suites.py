"""pytest plugin that counts and times the tests of each suite. A run fails if a suite ran none, or a test was skipped.

A suite is a folder one or two levels below `tests`.
"""

import os
import sys
from collections import Counter
from collections.abc import Iterable
from pathlib import Path

import pytest

TESTS = Path(__file__).resolve().parents[2]
IS_LINUX_ROOT = sys.platform == "linux" and os.geteuid() == 0
"""If so, as in CI, no test may be skipped. Elsewhere, those marked `needs_root` are."""
MAY_SKIP: frozenset[str] = frozenset()
"""Ids of further tests that may be skipped on this system."""
if sys.platform != "linux":
    MAY_SKIP |= {"tests/unit/daemon/store/test_file.py::test_filesystem_of"}  # reads Linux's table of mounts
IS_PURE = os.environ.get("FLEETTRIO_EXPECT") == "pure"
NO_CASES = "[NOTSET]"
"""The id suffix of a test without parameter sets, such as a test of the extension in a pure-Python build."""


def suite_of(file: Path) -> str:
    return "/".join(file.parent.parts[1:3])


class Suites:
    """Counts the tests that ran in each suite."""

    def __init__(self, selected: Iterable[Path], ignored: Iterable[Path]) -> None:
        self.ran: Counter[str] = Counter()
        self.seconds: Counter[str] = Counter()
        self.skipped: list[str] = []
        suites = {suite_of(file.relative_to(TESTS.parent)) for file in TESTS.glob("*/**/test_*.py")}
        self.expected = {
            suite
            for suite in suites
            if any((TESTS / suite).is_relative_to(path) for path in selected)
            and not any((TESTS / suite).is_relative_to(path) for path in ignored)
        }

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        suite = suite_of(Path(report.nodeid.split("::", 1)[0]))
        self.seconds[suite] += report.duration
        if report.skipped:
            may_skip = report.nodeid in MAY_SKIP or ("needs_root" in report.keywords and not IS_LINUX_ROOT)
            if not may_skip and not (IS_PURE and report.nodeid.endswith(NO_CASES)):
                self.skipped.append(report.nodeid)
        elif report.when == "call":
            self.ran[suite] += 1

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        if report.skipped:
            self.skipped.append(report.nodeid)

    @property
    def empty(self) -> list[str]:
        active = {name for suite in self.ran for name in (suite, suite.partition("/")[0])}
        return sorted(self.expected - active)

    @pytest.hookimpl(trylast=True)
    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        if (self.empty or self.skipped) and session.exitstatus == pytest.ExitCode.OK:
            session.exitstatus = pytest.ExitCode.TESTS_FAILED

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        terminalreporter.section("tests per suite, and their minutes on all workers")
        for suite in sorted(self.expected | set(self.ran)):
            terminalreporter.line(f"{self.ran[suite]:6} {self.seconds[suite] / 60:6.1f}  {suite}")
        for suite in self.empty:
            terminalreporter.line(f"FAILED: suite {suite} ran no test", red=True)
        for nodeid in self.skipped:
            terminalreporter.line(f"FAILED: unexpected skip: {nodeid}", red=True)


def pytest_runtest_setup(item: pytest.Item) -> None:
    if item.get_closest_marker("needs_root") and not IS_LINUX_ROOT:
        pytest.skip("needs root on Linux")


def pytest_configure(config: pytest.Config) -> None:
    if hasattr(config, "workerinput"):
        return  # an xdist worker; the controller receives every report
    selected = [Path(config.invocation_params.dir, argument).resolve() for argument in config.args]
    ignored = [Path(config.invocation_params.dir, path).resolve() for path in config.getoption("ignore") or ()]
    if config.getoption("markexpr").startswith("release"):  # the other folders need not have such cases
        selected = [path for path in selected if path.is_relative_to(TESTS / "release")]
    ignored.append(TESTS / "real")  # only `make real` runs it
    config.pluginmanager.register(Suites(selected, ignored), "fleettrio-suites")
