"""Undoing a setup that never happened leaves the settings files unchanged."""

import pathlib

import pytest

from fleettrio.integrations.setup.changes import harnesses_with_setup
from tests.support.cli.fake_daemon import Cli

EMPTY_SETTINGS = {
    ".claude.json": b'{"mcpServers":{}}',
    ".claude/settings.json": b'{"hooks": {"Stop": [], "SessionEnd": []}, "permissions": {"allow": []}}',
    ".codex/hooks.json": b'{"hooks":{}}',
    ".config/opencode/opencode.json": b'{"mcp": {}}\n',
}
"""Settings with no fleettrio entries, but with the empty containers that an undo would clean up."""


@pytest.fixture
def user_home(folder: pathlib.Path) -> pathlib.Path:
    for location, data in EMPTY_SETTINGS.items():
        (folder / location).parent.mkdir(parents=True, exist_ok=True)
        (folder / location).write_bytes(data)
    return folder


def read_files(folder: pathlib.Path) -> dict[str, bytes]:
    return {str(path.relative_to(folder)): path.read_bytes() for path in folder.rglob("*") if path.is_file()}


@pytest.mark.parametrize("harness", harnesses_with_setup())
def test_undo_without_setup_writes_nothing(cli: Cli, user_home: pathlib.Path, harness: str) -> None:
    done = cli("setup", harness, "--undo", "--yes")
    assert done.code == 0
    assert "~/" not in done.text, "no file is reported as changed"
    assert read_files(user_home) == EMPTY_SETTINGS


def test_uninstall_without_setup_writes_nothing(cli: Cli, user_home: pathlib.Path) -> None:
    done = cli("uninstall", "--yes")
    assert done.code == 0
    assert "~/" not in done.text, "no file is reported as changed"
    assert read_files(user_home) == EMPTY_SETTINGS
