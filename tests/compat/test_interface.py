"""Everything that a release offered to programs and scripts still exists, and its store schema is unchanged."""

import functools
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from fleettrio.bench.releases import RELEASES
from fleettrio.testing.hosts import clean_environment
from tests.architecture.sources import ROOT
from tests.compat.public_interface import STABLE
from tests.compat.releases import SCHEMAS, installed

FIRST_KINDS = {"command", "config", "exit", "json", "module", "python", "request", "result", "script", "tool"}
KINDS = FIRST_KINDS | {"http", "metric"}


def interface(packages):
    env = {**clean_environment(), "PYTHONPATH": str(packages), "FLEETTRIO_NO_EXTENSIONS": "1"}
    script = Path(__file__).with_name("public_interface.py")
    return set(subprocess.check_output([sys.executable, "-P", script], env=env, text=True).splitlines())


@functools.cache
def released_interface(release):
    return interface(installed(release))


def copy_release(release, folder):
    """Lay a release out as a source tree. Its bytecode comes too, so that only changed files are compiled."""
    packages = installed(release)
    shutil.copytree(packages, folder / "src")
    shutil.copytree(packages.with_name("docs"), folder / "docs")
    shutil.copy(packages.with_name("pyproject.toml"), folder)


@pytest.fixture(scope="module")
def now():
    return interface(ROOT / "src")


@pytest.mark.parametrize("release", RELEASES)
def test_the_released_interface_still_exists(now, release):
    before = released_interface(release)
    assert {item.split()[0] for item in before} - {"schema"} == (FIRST_KINDS if release == "0.1" else KINDS)
    assert sum(item.startswith("schema ") for item in before) == SCHEMAS[release]
    removed = sorted(before - now)
    assert not removed, "\n".join(["removed or changed since the release:", *removed])


def test_every_documented_stable_module_is_compared():
    table = (ROOT / "docs/reference/python.md").read_text().partition("## Stable imports")[2].partition("\n## ")[0]
    cells = "".join(re.findall(r"^\| `.*?\|", table, re.MULTILINE))
    documented = set(re.findall(r"`(fleettrio[\w.]*?)(?:\.\*)?`", cells))
    assert "fleettrio" in documented
    assert documented <= {pattern.removesuffix(".*") for pattern in STABLE}


REMOVALS = {
    "python fleettrio:connect": ("src/fleettrio/__init__.py", '    "connect",\n', ""),
    "command fleettrio-bridge push --again": ("src/fleettrio/bridge/cli/courier.py", '"--again"', '"--anew"'),
    "config bridge.toml.poll_s": ("src/fleettrio/bridge/settings.py", "    poll_s:", "    pause_s:"),
    "http dashboard GET /api/events": ("src/fleettrio/dashboard/app.py", '"/api/events"', '"/api/stream"'),
    "metric fleettrio_pauses{}": ("docs/reference/metrics.md", "`fleettrio_pauses`", "`fleettrio_holds`"),
    "module fleettrio.bridge": ("src/fleettrio/bridge/__main__.py", '__name__ == "__main__"', "False"),
}
"""An item, with the file and the replacement that remove it."""


def test_removals_are_detected(tmp_path):
    before = released_interface("0.2")
    copy_release("0.2", tmp_path)
    shutil.rmtree(tmp_path / "src/fleettrio/local")
    for name, old, new in REMOVALS.values():
        (tmp_path / name).write_text((tmp_path / name).read_text().replace(old, new))
    assert before - interface(tmp_path / "src") >= {*REMOVALS, "python fleettrio.local.typist:Typist"}


def test_an_addition_to_a_released_schema_is_detected(tmp_path):
    before = released_interface("0.4")
    copy_release("0.4", tmp_path)
    file = tmp_path / "src/fleettrio/daemon/store/schema.py"
    file.write_text(file.read_text().replace("_V8, _V9)", "_V8, (*_V9, 'CREATE TABLE more(key)'))"))
    assert [item.split()[:2] for item in before - interface(tmp_path / "src")] == [["schema", "9"]]
