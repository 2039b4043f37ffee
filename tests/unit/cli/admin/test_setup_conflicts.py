"""`setup` and `doctor` warn about harness settings that disable fleettrio's hooks or tools."""

import pathlib

import pytest

from fleettrio import schema
from tests.support.cli.fake_daemon import Cli

SETTINGS = ".claude/settings.json"
CONFLICTS = [
    ("claude", SETTINGS, '{"disableAllHooks": true}', "disableAllHooks"),
    (
        "claude",
        SETTINGS,
        '{"permissions": {"deny": ["Read(./.env)", "mcp__fleet"]}}',
        "mcp__fleet",
    ),
    ("claude", SETTINGS, '{"permissions": {"deny": ["mcp__*"]}}', "mcp__*"),
    ("claude", SETTINGS, '{\n  // mine\n  "model": "opus"\n}\n', "comments"),
    ("codex", ".codex/config.toml", "[features]\nhooks = false\n", "hooks = false"),
    ("codex", ".codex/hooks.json", "\ufeff{}", "byte order mark"),
    ("codex", ".codex/hooks.json", "// mine\n{}", "comments"),
]
HARMLESS = [
    ("claude", SETTINGS, "\ufeff{}"),
    (
        "claude",
        SETTINGS,
        '{"disableAllHooks": false, "permissions": {"deny": ["mcp__docs", "mcp__fleet__fleet_stop"]}}',
    ),
    ("codex", ".codex/config.toml", "[features]\nhooks = true\n"),
]


def write(folder: pathlib.Path, location: str, text: str) -> pathlib.Path:
    file = folder / location
    file.parent.mkdir(parents=True)
    file.write_text(text, "utf-8")
    return file


def check(cli: Cli, harness: str) -> schema.Check:
    report: schema.DoctorReport = cli("doctor", "--json").decoded(schema.DoctorReport)
    return next(check for check in report.checks if check.name == harness)


@pytest.mark.parametrize(("harness", "location", "text", "expected"), CONFLICTS)
def test_setup_warns_before_prompting(
    cli: Cli, folder: pathlib.Path, harness: str, location: str, text: str, expected: str
) -> None:
    file = write(folder, location, text)
    done = cli("setup", harness)
    assert done.code == 2, "there is no terminal to prompt on"
    stderr = " ".join(done.err.split())
    assert f"~/{location}" in stderr
    assert expected in stderr
    assert file.read_text("utf-8") == text


@pytest.mark.parametrize(("harness", "location", "text", "expected"), CONFLICTS)
def test_doctor_reports_conflicting_setting(
    cli: Cli, folder: pathlib.Path, harness: str, location: str, text: str, expected: str
) -> None:
    write(folder, location, text)
    assert cli("setup", harness, "--yes").code == 0
    assert expected in " ".join(cli("setup", harness).err.split()), "setup warns even if nothing changes"
    found = check(cli, harness)
    assert not found.ok
    assert expected in found.detail
    assert f"~/{location}" in found.fix


@pytest.mark.parametrize(("harness", "location", "text"), HARMLESS)
def test_harmless_settings_cause_no_warning(
    cli: Cli, folder: pathlib.Path, harness: str, location: str, text: str
) -> None:
    write(folder, location, text)
    assert cli("setup", harness, "--yes").err == ""
    assert check(cli, harness).ok
