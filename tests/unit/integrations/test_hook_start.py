"""Every command line starts the hook without `site`, and runs the installed program after files have moved."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

import fleettrio
from fleettrio.integrations.harnesses import programs
from fleettrio.integrations.harnesses.programs import Style

COMMANDS = {
    "setup": lambda: ["sh", "-c", programs.hook_command("claude", Style.PORTABLE)],
    "plugin of setup": lambda: [*programs.hook_argv("claude", Style.PORTABLE), "claude"],
    "plugin of a session": lambda: [*programs.hook_argv(), "claude"],
    "session": lambda: ["sh", "-c", programs.hook_command("claude")],
}
THROUGH_LAUNCHER = [name for name in COMMANDS if name != "session"]
FAKE_HOOK = """import sys
def main():
    if sys.argv[1:]:
        print(sys.flags.isolated, sys.flags.no_site, *sys.argv[1:], sys.stdin.read())
        sys.exit(2 * ("wait" in sys.argv))
"""
ISOLATED, INSTALLED = "1 1 claude event\n", "installed claude event\n"


def write_program(path, name):
    path.unlink(missing_ok=True)
    path.write_text(f'#!/bin/sh\necho {name} "$@" "$(cat)"\n')
    path.chmod(0o755)


@pytest.fixture
def root(tmp_path, monkeypatch):
    """An installation whose package and program print how they were started. PATH has a symlink to the program."""
    root = tmp_path / "it's $odd é"
    package = root / "site packages/fleettrio/integrations"
    for folder in (package, root / "bin", root / "links"):
        folder.mkdir(parents=True)
    (package / "hook.py").write_text(FAKE_HOOK)
    (package.parent / "__init__.py").touch()
    (root / "bin/python").symlink_to(os.path.realpath(sys.executable))
    write_program(root / "bin/fleettrio-hook", "installed")
    (root / "links/fleettrio-hook").symlink_to(root / "bin/fleettrio-hook")
    monkeypatch.setattr(programs, "_HOOK_SCRIPT", Path(shutil.copy(programs._HOOK_SCRIPT, package)))
    monkeypatch.setattr(sys, "executable", str(root / "bin/python"))
    monkeypatch.setenv("HOME", str(root))
    monkeypatch.setenv("PATH", f"{root}/links:/usr/bin:/bin")
    return root


def install(root, name):
    for path, content in programs.launchers("claude", root).items():
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content)
        path.chmod(0o755)
    return COMMANDS[name]()


def run(command):
    return subprocess.run(command, input="event", capture_output=True, text=True, timeout=90)


@pytest.mark.parametrize("name", COMMANDS)
def test_hook_starts_isolated_whatever_the_project_puts_on_pythonpath(root, monkeypatch, name):
    command = install(root, name)
    monkeypatch.setenv("PYTHONPATH", str(Path(fleettrio.__file__).parents[1]))
    assert run(command).stdout == ISOLATED


@pytest.mark.parametrize("style", [Style.DIRECT, Style.PORTABLE])
def test_waiting_hook_keeps_its_input_and_exit_code(root, style):
    install(root, "setup")
    done = run(["sh", "-c", programs.hook_command("claude", style, waits=True)])
    assert (done.returncode, done.stdout) == (2, "1 1 wait claude event\n")


@pytest.mark.parametrize("moved", ["site packages", "bin/python"])
@pytest.mark.parametrize("name", COMMANDS)
def test_installed_program_gets_the_event_after_a_move(root, name, moved):
    command = install(root, name)
    (root / moved).rename(root / "elsewhere")
    assert run(command).stdout == INSTALLED


@pytest.mark.parametrize(
    ("link", "output"), [("bin/python", INSTALLED), ("links/fleettrio-hook", "new claude event\n")]
)
@pytest.mark.parametrize("name", THROUGH_LAUNCHER)
def test_package_that_an_upgrade_left_behind_is_not_used(root, name, link, output):
    command = install(root, name)
    write_program(root / "new", "new")
    (root / link).unlink()
    (root / link).symlink_to(root / "new")
    assert run(command).stdout == output


@pytest.mark.parametrize("name", COMMANDS)
def test_python_that_needs_pythonhome_is_not_isolated(root, monkeypatch, name):
    monkeypatch.setenv("PYTHONHOME", sys.base_prefix)
    assert run(install(root, name)).stdout == INSTALLED
