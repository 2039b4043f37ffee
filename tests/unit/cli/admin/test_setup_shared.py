"""Machines with different homes and installations share one set of harness settings."""

import os
import re
import shutil
import subprocess
import sys
from json import loads

import pytest

from fleettrio import schema
from fleettrio._util.dotfiles import read_dotfile, write_dotfile
from fleettrio.integrations.edits.toml_edit import read_toml
from fleettrio.integrations.harnesses import integration_of, programs
from fleettrio.integrations.setup.changes import harnesses_with_setup

SHARED = {"CLAUDE_CONFIG_DIR": "claude", "CODEX_HOME": "codex", "XDG_CONFIG_HOME": "."}

pytestmark = pytest.mark.parametrize("harness", harnesses_with_setup())


class Machine:
    """A home and an installation that is not on PATH. Its programs print the machine's name and their arguments."""

    def __init__(self, cli, monkeypatch, name, installation):
        self._cli, self._monkeypatch, self.name = cli, monkeypatch, name
        self.home, self.dotfiles = cli.home / name, cli.home / "dotfiles"
        self.home.mkdir(exist_ok=True)
        self.bin = self.home / installation / "bin"
        self.bin.mkdir(parents=True)
        for script in ("fleettrio", "fleettrio-hook"):
            (self.bin / script).write_text(f'#!/bin/sh\necho "{name} {script} $*"\n')
            (self.bin / script).chmod(0o755)

    def _enter(self):
        env = {"HOME": self.home, "FLEETTRIO_HOME": self.home / "ft", "PATH": "/usr/bin:/bin"}
        for variable, value in (env | {name: self.dotfiles / folder for name, folder in SHARED.items()}).items():
            self._monkeypatch.setenv(variable, str(value))
        self._monkeypatch.setattr(sys, "executable", str(self.bin / "python"))

    def ok(self, *arguments):
        self._enter()
        done = self._cli(*arguments, "--yes")
        assert done.code == 0, done.err

    def set_up_as_released(self, harness, style=programs.Style.RELEASED):
        self._enter()
        for edit in integration_of(harness).plan(os.environ, style).edits:
            file = read_dotfile(edit.path)
            write_dotfile(file, edit.apply(file)[0])

    def is_healthy(self, harness):
        self._enter()
        checks = self._cli("doctor", "--json").decoded(schema.DoctorReport).checks
        return next(check.ok for check in checks if check.name == harness)

    def works(self, harness):
        """Run the hook and the MCP server as the shared settings say, and return whether both are this machine's."""
        self._enter()
        folder = self.dotfiles / harness
        if harness == "opencode":
            embedded = re.search(r'FLEETTRIO_HOOK \|\| (".*")\)', (folder / "plugins/fleettrio.js").read_text())[1]
            hook = [*loads(loads(embedded)), harness]
            server = loads((folder / "opencode.json").read_text())["mcp"]["servers"]["fleet"]["command"]
        else:
            if harness == "claude":
                hooks, entry = "settings.json", loads((folder / ".claude.json").read_text())["mcpServers"]["fleet"]
            else:
                hooks, entry = "hooks.json", read_toml((folder / "config.toml").read_text())["mcp_servers"]["fleet"]
            (group,) = loads((folder / hooks).read_text())["hooks"]["Stop"]
            hook, server = ["sh", "-c", group["hooks"][0]["command"]], [entry["command"], *entry["args"]]
        printed = [subprocess.run(argv, capture_output=True, text=True).stdout for argv in (hook, server)]
        return printed == [f"{self.name} fleettrio-hook {harness}\n", f"{self.name} fleettrio mcp\n"]

    def settings(self):
        return {path: path.read_bytes() for path in self.dotfiles.rglob("*") if path.is_file()}


@pytest.fixture
def machine(cli, folder, monkeypatch):
    return lambda name, installation: Machine(cli, monkeypatch, name, installation)


def test_setup_on_a_second_machine_changes_no_shared_file(machine, harness):
    first, second = machine("first", "tools/it's $here"), machine("the second", "venv")
    first.ok("setup", harness)
    shared = first.settings()
    assert (second.works(harness), second.is_healthy(harness)) == (False, False)
    second.ok("setup", harness)
    assert first.settings() == shared
    for each in (first, second):
        assert (each.works(harness), each.is_healthy(harness)) == (True, True)


def test_installation_from_the_readme_needs_no_setup_of_its_own(machine, harness):
    machine("first", "venv").ok("setup", harness)
    second = machine("second", ".fleettrio")
    assert (second.works(harness), second.is_healthy(harness)) == (True, True)


@pytest.mark.parametrize("damage", ["removed", "no Python"])
def test_broken_installation_is_reported_and_replaced_without_changing_shared_files(machine, harness, damage):
    old = machine("laptop", "old")
    old.ok("setup", harness)
    shared = old.settings()
    if damage == "removed":
        shutil.rmtree(old.bin)
    else:
        (old.bin / "fleettrio-hook").write_text("#!/gone/python\n")
    new = machine("laptop", "new")
    assert not new.is_healthy(harness)
    new.ok("setup", harness)
    assert (new.works(harness), new.is_healthy(harness), new.settings()) == (True, True, shared)


def test_launcher_that_lost_its_mode_is_reported_and_repaired(machine, harness):
    laptop = machine("laptop", "venv")
    laptop.ok("setup", harness)
    for launcher in programs.launchers(harness, laptop.home):
        launcher.chmod(0o600)
    assert not laptop.is_healthy(harness)
    laptop.ok("setup", harness)
    assert laptop.works(harness)


def test_released_lines_pass_doctor_and_are_replaced_unless_trusted_by_hash(machine, harness):
    laptop = machine("laptop", "venv")
    laptop.set_up_as_released(harness)
    assert laptop.is_healthy(harness)
    released = laptop.settings()
    laptop.ok("setup", harness)
    kept = {path.name for path, data in laptop.settings().items() if released[path] == data}
    assert kept == {"claude": {"SKILL.md"}, "codex": {"hooks.json"}, "opencode": {"tui.js"}}[harness]
    assert (laptop.works(harness), laptop.is_healthy(harness)) == (True, True)


def test_hooks_that_only_report_requests_pass_doctor_and_are_upgraded_unless_trusted_by_hash(machine, harness):
    def decides():
        return any(b"FLEETTRIO_HOOK_DECIDES" in data for data in laptop.settings().values())

    laptop = machine("laptop", ".fleettrio")
    laptop.set_up_as_released(harness, programs.Style.REPORTING)
    assert (laptop.is_healthy(harness), decides()) == (True, harness == "opencode")
    laptop.ok("setup", harness)
    assert (laptop.is_healthy(harness), decides()) == (True, harness != "codex")
    laptop.ok("setup", harness, "--undo")
    assert not any(b"fleettrio" in data for data in laptop.settings().values())
    laptop.ok("setup", harness)
    assert decides()


def test_released_lines_of_another_machine_are_replaced_for_both(machine, harness):
    first, second = machine("first", ".fleettrio"), machine("second", "venv")
    first.set_up_as_released(harness)
    assert not second.is_healthy(harness)
    second.ok("setup", harness)
    for each in (first, second):
        assert (each.works(harness), each.is_healthy(harness)) == (True, True)


def test_uninstall_removes_released_lines(machine, harness):
    laptop = machine("laptop", "venv")
    laptop.set_up_as_released(harness)
    laptop.ok("uninstall")
    assert not any(b"fleet" in data for data in laptop.settings().values())
