"""`doctor` checks each harness's setup, and `--fix setup` restores it."""

import pathlib

import pytest

from fleettrio import schema
from tests.support.cli.fake_daemon import Cli


@pytest.fixture
def folder(folder: pathlib.Path, monkeypatch: pytest.MonkeyPatch) -> pathlib.Path:
    """Add an empty `bin` directory to the user's home and put it first on PATH."""
    (folder / "bin").mkdir()
    monkeypatch.setenv("PATH", f"{folder / 'bin'}:/usr/bin:/bin")
    return folder


def checks(cli: Cli) -> dict[str, schema.Check]:
    report = cli("doctor", "--json").decoded(schema.DoctorReport)
    return {check.name: check for check in report.checks}


def install(folder: pathlib.Path, harness: str, version: str = "") -> None:
    program = folder / "bin" / harness
    program.write_text(f"#!/bin/sh\necho {version}\n", "utf-8")
    program.chmod(0o755)


def test_uninstalled_harnesses_are_not_checked(cli: Cli, folder: pathlib.Path) -> None:
    assert {"claude", "codex", "opencode", "hook program"} & set(checks(cli)) == set()


def test_installed_harness_passes_without_setup(cli: Cli, folder: pathlib.Path) -> None:
    install(folder, "claude")
    found = checks(cli)["claude"]
    assert found.ok
    assert "fleettrio setup claude" in found.detail


def test_untested_version_is_not_set_up(cli: Cli, folder: pathlib.Path) -> None:
    install(folder, "claude", "3.0.0")
    done = cli("setup", "claude", "--yes")
    assert (done.code != 0, "claude 3.0.0" in done.err) == (True, True)
    assert not (folder / ".claude").exists()
    found = checks(cli)["claude version"]
    assert (found.ok, found.warning) == (True, True)


def test_update_to_an_untested_version_fails_until_the_setup_is_undone(cli: Cli, folder: pathlib.Path) -> None:
    install(folder, "claude", "2.1.361")
    cli("setup", "claude", "--yes")
    assert "claude version" not in checks(cli)
    install(folder, "claude", "3.0.0")
    found = checks(cli)["claude version"]
    assert (found.ok, "3.0.0" in found.detail, "npm install" in found.fix) == (False, True, True)
    assert cli("setup", "claude", "--undo", "--yes").code == 0
    assert checks(cli)["claude version"].ok


def test_unknown_version_gets_a_warning(cli: Cli, folder: pathlib.Path) -> None:
    install(folder, "claude")
    done = cli("setup", "claude", "--yes")
    assert (done.code, "does not report its version" in done.err) == (0, True)
    assert checks(cli)["claude version"].warning


def test_complete_setup_passes(cli: Cli, folder: pathlib.Path) -> None:
    cli("setup", "codex", "--yes")
    found = checks(cli)
    assert found["codex"].ok
    assert "~/.codex" in found["codex"].detail
    assert found["hook program"].ok
    assert found["MCP program"].ok


def test_missing_entry_is_reported_and_restored(cli: Cli, folder: pathlib.Path) -> None:
    cli("setup", "claude", "--yes")
    settings = folder / ".claude/settings.json"
    original = settings.read_bytes()
    settings.write_bytes(original.replace(b"mcp__fleet__*", b"mcp__docs__*"))
    found = checks(cli)["claude"]
    assert not found.ok
    assert "~/.claude/settings.json" in found.detail
    assert found.fix == "fleettrio setup claude"
    done = cli("doctor", "--fix", "setup")
    assert done.code == 0
    assert "~/.claude/settings.json" in done.text
    assert b"mcp__docs__*" in settings.read_bytes(), "user entries are kept"
    assert checks(cli)["claude"].ok
    again = cli("doctor", "--fix", "setup")
    assert again.code == 0
    assert "~/.claude/settings.json" not in again.text


def test_unparsable_settings_file_is_reported(cli: Cli, folder: pathlib.Path) -> None:
    (folder / ".codex").mkdir()
    (folder / ".codex/config.toml").write_text('model = "x\n', "utf-8")
    found = checks(cli)["codex"]
    assert not found.ok
    assert ".codex/config.toml" in found.detail
    assert found.fix


def test_hook_without_python_is_reported(cli: Cli, folder: pathlib.Path, monkeypatch: pytest.MonkeyPatch) -> None:
    install(folder, "claude")
    program = folder / "fleettrio-hook"
    program.write_text("#!/gone/python\n", "utf-8")
    program.chmod(0o755)
    monkeypatch.setattr("fleettrio.integrations.harnesses.programs._installed", lambda *_: [str(program)])
    monkeypatch.setattr("sys.executable", "/gone/python")
    found = checks(cli)["hook program"]
    assert not found.ok
    assert str(program) in found.detail
    assert "doctor --fix setup" in found.fix


def test_outdated_tmux_is_reported(cli: Cli, folder: pathlib.Path) -> None:
    program = folder / "bin" / "tmux"
    program.write_text("#!/bin/sh\necho tmux 2.9a\n", "utf-8")
    program.chmod(0o755)
    found = checks(cli)["tmux"]
    assert not found.ok
    assert "2.9a" in found.detail
