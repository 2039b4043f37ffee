"""The cases that CI must run."""

import re
import subprocess
import sys
import tomllib
from itertools import pairwise

import pytest

from tests.architecture.sources import ROOT

PROMISES = tomllib.loads((ROOT / "tests/architecture/guarantees.toml").read_text(encoding="utf-8"))
PROGRAM = """
import pytest, sys

class Printer:
    def pytest_collection_finish(self, session):
        for item in session.items:
            print("release" if item.get_closest_marker("release") else "ci", item.nodeid.partition("[")[0])

sys.exit(pytest.main(["--collect-only", "-qqq"], [Printer()]))
"""


@pytest.fixture(scope="module")
def sets():
    """The function of each case, for `ci` and for `release`."""
    done = subprocess.run([sys.executable, "-c", PROGRAM], cwd=ROOT, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout[-5_000:] + done.stderr
    return {name: re.findall(rf"(?m)^{name} (tests/.*)", done.stdout) for name in ("ci", "release")}


def promises(page):
    """Return the headings of a page that have no subheading."""
    headings = re.findall(r"(?m)^(#+) (.+)", (ROOT / "docs" / page).read_text(encoding="utf-8"))
    return {title for (level, title), (below, _) in pairwise([*headings, ("#", "")]) if len(below) <= len(level)}


def test_every_guarantee_cites_tests():
    assert {title for title, tests in PROMISES["guarantees.md"].items() if tests} == promises("guarantees.md")
    assert PROMISES["security.md"].keys() <= promises("security.md")


def test_ci_runs_every_case_of_a_cited_test(sets):
    cited = {test for page in PROMISES.values() for tests in page.values() for test in tests}
    assert cited
    assert cited - set(sets["ci"]) == set()
    assert cited & set(sets["release"]) == set()


def test_ci_runs_every_test_of_runs(sets):
    """A compatibility test may leave its cases for older releases to the release set."""
    of_runs = {test for test in sets["release"] if re.search(r"/runs/|/test_(stored_|finished_)?runs?\.py", test)}
    sampled = {test for test in sets["ci"] if test.startswith("tests/compat/")}
    assert of_runs - sampled == set()
