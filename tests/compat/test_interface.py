"""All that the latest release offered to programs still exists, or has an upgrade step. Its schemas are intact."""

import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from fleettrio.testing.hosts import clean_environment
from tests.architecture.sources import ROOT
from tests.compat.public_interface import STABLE
from tests.compat.releases import LATEST, SCHEMAS

KINDS = {
    "command",
    "config",
    "exit",
    "http",
    "json",
    "metric",
    "module",
    "python",
    "request",
    "result",
    "script",
    "tool",
}
REMOVED = {
    "python fleettrio.schema.runs": ("FEATURES", "PreparedRun.features"),
    "result run.prepare": ("features",),
}
"""The names that the changelog's next release removes."""


def interface(packages):
    env = {**clean_environment(), "PYTHONPATH": str(packages), "FLEETTRIO_NO_EXTENSIONS": "1"}
    script = Path(__file__).with_name("public_interface.py")
    return set(subprocess.check_output([sys.executable, "-P", script], env=env, text=True).splitlines())


@pytest.fixture(scope="module")
def before(released):
    return interface(released)


@pytest.fixture
def tree(released, tmp_path):
    """The release as a source tree. Its bytecode comes too, so that only changed files are compiled."""
    shutil.copytree(released, tmp_path / "src")
    shutil.copytree(released.with_name("docs"), tmp_path / "docs")
    shutil.copy(released.with_name("pyproject.toml"), tmp_path)
    return tmp_path


def test_the_released_interface_still_exists_unless_the_changelog_has_its_upgrade_step(before):
    assert {item.split()[0] for item in before} - {"schema"} == KINDS
    assert sum(item.startswith("schema ") for item in before) == SCHEMAS[LATEST]
    removed = "|".join(f"{re.escape(place)}[:. ]{re.escape(name)}" for place in REMOVED for name in REMOVED[place])
    missing = sorted(item for item in before - interface(ROOT / "src") if not re.match(rf"({removed})\b", item))
    assert not missing, "\n".join(["removed or changed since the release:", *missing])
    changes = (ROOT / "CHANGES.md").read_text().split("\n## ")[1]
    assert [name for names in REMOVED.values() for name in names if f"{name}`" not in changes] == []


def test_every_documented_stable_module_is_compared():
    table = (ROOT / "docs/reference/python.md").read_text().partition("## Stable imports")[2].partition("\n## ")[0]
    cells = "".join(re.findall(r"^\| `.*?\|", table, re.MULTILINE))
    documented = set(re.findall(r"`(fleettrio[\w.]*?)(?:\.\*)?`", cells))
    assert "fleettrio" in documented
    assert documented <= {pattern.removesuffix(".*") for pattern in STABLE}


REMOVALS = {
    "python fleettrio:connect": ("src/fleettrio/__init__.py", '    "connect",\n', ""),
    "command fleettrio-bridge push --again": ("src/fleettrio/cli/bridge/courier.py", '"--again"', '"--anew"'),
    "config bridge.toml.poll_s": ("src/fleettrio/bridge/settings.py", "    poll_s:", "    pause_s:"),
    "http dashboard GET /api/events": ("src/fleettrio/dashboard/app.py", '"/api/events"', '"/api/stream"'),
    "metric fleettrio_pauses{}": ("docs/reference/metrics.md", "`fleettrio_pauses`", "`fleettrio_holds`"),
    "module fleettrio.bridge": ("src/fleettrio/bridge/__main__.py", '__name__ == "__main__"', "False"),
}
"""An item, with the file and the replacement that remove it."""


@pytest.mark.release
def test_removals_are_detected(before, tree):
    (tree / "src/fleettrio/wire/wordlist.py").write_text("WORDS = ()")
    for name, old, new in REMOVALS.values():
        (tree / name).write_text((tree / name).read_text().replace(old, new))
    assert before - interface(tree / "src") >= {*REMOVALS, "python fleettrio.wire.wordlist:WORDS"}


@pytest.mark.release
def test_an_addition_to_a_released_schema_is_detected(before, tree):
    file = tree / "src/fleettrio/daemon/store/schema.py"
    file.write_text(file.read_text().replace("_V9, _V10", "_V9, (*_V10, 'CREATE TABLE more(key)')"))
    assert [item.split()[:2] for item in before - interface(tree / "src")] == [["schema", "10"]]
