"""The plugin that orders and resumes long test runs."""

import os
import subprocess
import sys

import pytest

from tests.architecture.sources import ROOT

MODULES = {
    "test_a.py": "def test_passes(): ran('passes')\ndef test_fails(): ran('fails'); assert not 'the details'",
    "test_b.py": "def test_first(): ran('first')\ndef test_ends(): ran('ends'); end()\ndef test_last(): ran('last')",
    "test_c.py": "def test_long(): ran('long')",
    "test_0.py": "import pytest\ndef test_skips(): pytest.skip()",
}
HELPERS = """
import os
def ran(name):
    with open("ran", "a") as file:
        print(name, file=file)
def end():
    if "END" in os.environ:
        os._exit(9)
"""


@pytest.fixture
def run(tmp_path):
    """Return a function that runs pytest on `MODULES`, and returns the process and the tests that ran."""
    for name, text in MODULES.items():
        (tmp_path / name).write_text(HELPERS + text)
    (tmp_path / "pytest.ini").touch()

    def run(*options, **env):
        (tmp_path / "ran").write_text("")
        command = [
            sys.executable,
            "-m",
            "pytest",
            "-ra",
            "-p",
            "xdist",
            "-p",
            "tests.support.plugins.journal",
            *options,
        ]
        env = {**os.environ, "PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", **env}
        done = subprocess.run(command, cwd=tmp_path, env=env, capture_output=True, text=True)
        return done, (tmp_path / "ran").read_text().split()

    return run


@pytest.mark.release_variants
@pytest.mark.parametrize("options", [("-n", "1", "--dist", "loadfile"), ()], ids=["xdist", "serial"])
def test_a_killed_run_resumes_and_keeps_its_failures(run, tmp_path, options):
    killed, ran = run(END="1")
    assert (killed.returncode, ran) == (9, ["passes", "fails", "first", "ends"])
    assert "the details" in killed.stdout
    assert "the details" in (tmp_path / ".pytest_cache/d/tests/failures.txt").read_text()

    for expected in (["ends", "last", "long"], []):
        resumed, ran = run("--resume", *options)
        assert (resumed.returncode, ran) == (pytest.ExitCode.TESTS_FAILED, expected)
        assert "1 failed, 5 passed, 1 skipped" in resumed.stdout
    assert len(run(*options)[1]) == 6


def test_only_a_run_of_the_same_source_is_resumed(run, tmp_path):
    assert run("--resume")[0].returncode == pytest.ExitCode.USAGE_ERROR
    git = ["git", "-C", str(tmp_path), "-c", "user.name=test", "-c", "user.email=test@example.org"]
    for command in (["init"], ["add", *MODULES], ["commit", "-m", "Add tests"]):
        subprocess.run([*git, *command], check=True, capture_output=True)
    run(END="1")
    (tmp_path / "test_a.py").write_text("")
    refused, ran = run("--resume")
    assert (refused.returncode, ran) == (pytest.ExitCode.USAGE_ERROR, [])


def test_the_longest_module_starts_first(run, tmp_path):
    durations = tmp_path / ".pytest_cache/v/fleettrio/durations"
    durations.parent.mkdir(parents=True)
    durations.write_text('{"test_c.py::test_long": 900, "test_b.py::test_last": 800}')
    assert run()[1] == ["long", "first", "ends", "last", "passes", "fails"]
    assert "test_a.py::test_passes" in durations.read_text()
