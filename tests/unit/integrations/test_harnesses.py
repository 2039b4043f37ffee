"""The hook commands, MCP server entries and Codex trust hashes that harnesses are configured with."""

import json
import os
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from fleettrio.integrations.edits.toml_edit import toml
from fleettrio.integrations.harnesses import integration_of, programs
from fleettrio.integrations.harnesses.claude import configuration as claude
from fleettrio.integrations.harnesses.codex import configuration as codex
from fleettrio.integrations.harnesses.opencode import configuration as opencode
from fleettrio.integrations.harnesses.programs import Style

HOOK = "/opt/fleettrio/bin/fleettrio-hook"
CODEX_HASHES = {
    "SessionStart": "32ed005719451818bff518496b54f987d355f2e4c6cfd24fe58cbd0de2d28cc2",
    "UserPromptSubmit": "b61a057039c81761adb0d5bfe584f8d43a5069ed7d0e1597c2fb5369e55b7eca",
    "PermissionRequest": "3604efbd4f73f41c1a8647d66542194ef0296b26a4d72ac632bb932e7bac586b",
    "PostToolUse": "fefeb58a0846321be91e97dcecc1f2db91991826b9b75b1645356d6609c869ce",
    "Interrupt": "28b8799c54f3289c7f8a145338b21e593cf32bf62003ef400eaadc759f839f9a",
    "Stop": "8cf6eaf5520b982967032e704f62ee617f6fa0dd34a9805a07b2495c0dedb9d3",
    "SessionEnd": "21d472b536d493140bd78bd4380087a70a5aa136ae464aa4a1332c3f5cc3b9cb",
}
"""The hash that Codex 0.171.0 reported for each handler in `hooks/list`."""


@pytest.fixture(autouse=True)
def _moved_package(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make the commands run the installed program. `test_hook_start` covers the choice."""
    monkeypatch.setattr(programs, "_HOOK_SCRIPT", Path("/gone/hook_script.py"))


@pytest.fixture
def installed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(programs, "_installed", lambda script, _: [f"/opt/fleettrio/bin/{script}"])


def hashes(hooks: dict) -> dict[str, str]:
    return {event: codex.trusted_hash(event, groups[0]["hooks"][0]) for event, groups in hooks.items()}


def run(command: str, stdin: str = "{}") -> subprocess.CompletedProcess[str]:
    return subprocess.run(["/bin/sh", "-c", command], input=stdin, capture_output=True, text=True, timeout=90)


@pytest.mark.parametrize("waits", [False, True])
@pytest.mark.parametrize("style", [Style.DIRECT, Style.PORTABLE])
@pytest.mark.parametrize(
    "script",
    [None, "#!/gone/python\n", '#!/bin/sh\nexec "/gone/py thon" "$0"\n', f"#!{sys.executable}\nimport gone\n"],
    ids=["no program", "no Python", "no Python behind pip's wrapper", "another Python"],
)
def test_hook_command_of_a_broken_installation_exits_silently(monkeypatch, tmp_path, script, style, waits):
    program = tmp_path / "it's broken" / "fleettrio-hook"
    program.parent.mkdir()
    if script:
        program.write_text(script)
        program.chmod(0o755)
    monkeypatch.setattr(programs, "_installed", lambda *_: [str(program)])
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("PATH", f"{program.parent}:/usr/bin:/bin")
    done = run(programs.hook_command("claude", style, waits=waits))
    assert (done.returncode, done.stdout, done.stderr) == (0, "", "")
    assert not programs.can_run(programs.hook_argv("claude", style), os.environ)


def test_hook_command_quotes_its_path_and_propagates_the_exit_code(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    program = tmp_path / "a folder; with $odd 'names'" / "fleettrio-hook"
    program.parent.mkdir()
    program.write_text('#!/bin/sh\ntest $# = 0 && exit 0\ncat\necho "$*" >&2\nexit 2\n')
    program.chmod(0o755)
    monkeypatch.setattr(programs, "_installed", lambda *_: [str(program)])
    done = run(programs.hook_command("claude", waits=True), "what the harness says")
    assert (done.returncode, done.stdout, done.stderr) == (2, "what the harness says", "wait claude\n")


def test_module_is_run_when_no_script_is_installed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", "/nowhere")
    monkeypatch.setattr(sys, "executable", "/nowhere/python3")
    assert programs.mcp_command() == ["/nowhere/python3", "-P", "-m", "fleettrio", "mcp"]


def test_symlink_on_path_is_preferred_to_its_target(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """The installation folder may have a version in its name, but the symlink on PATH survives upgrades."""
    own, links = tmp_path / "tools" / "fleettrio-1.2" / "bin", tmp_path / "bin"
    for folder in (own, links):
        folder.mkdir(parents=True)
    (own / "fleettrio").write_text("#!/bin/sh\n")
    (own / "fleettrio").chmod(0o755)
    (links / "fleettrio").symlink_to(own / "fleettrio")
    monkeypatch.setattr(sys, "executable", str(own / "python3"))
    monkeypatch.setenv("PATH", str(links))
    assert programs.mcp_command() == [str(links / "fleettrio"), "mcp"]
    (links / "fleettrio").unlink()
    assert programs.mcp_command() == [str(own / "fleettrio"), "mcp"]


@pytest.mark.usefixtures("installed")
def test_claude_gets_hooks_a_waiting_hook_and_the_mcp_server() -> None:
    settings = claude.settings()
    assert settings["permissions"] == {"allow": ["mcp__fleet__*"]}
    commands = {
        event: [handler["command"] for group in groups for handler in group["hooks"]]
        for event, groups in settings["hooks"].items()
    }
    plain, waiting = (programs.hook_command("claude", waits=waits) for waits in (False, True))
    assert f'{HOOK}; "$@" claude' in plain
    assert 'exec "$@" wait claude' in waiting
    assert commands["StopFailure"] == commands["SessionEnd"] == [plain]
    assert commands["PermissionRequest"] == [programs.hook_command("claude", decides=True)]
    assert commands["Stop"] == commands["SessionStart"] == commands["UserPromptSubmit"] == [plain, waiting]
    (woken,) = [h for h in settings["hooks"]["Stop"][0]["hooks"] if h.get("asyncRewake")]
    assert woken["timeout"] >= 3600
    entry = claude.mcp_entry()
    assert (entry["command"], entry["args"], entry["alwaysLoad"]) == ("/opt/fleettrio/bin/fleettrio", ["mcp"], True)


@pytest.mark.usefixtures("installed")
def test_trust_hashes_match_those_reported_by_codex() -> None:
    assert hashes(codex.hooks(Style.RELEASED)) == {event: f"sha256:{value}" for event, value in CODEX_HASHES.items()}


def test_installed_hook_line_never_changes() -> None:
    """Codex would silently skip a changed hook until each user approved it again."""
    assert programs.hook_command("codex", Style.PORTABLE) == (
        "sh -c 'PATH=$HOME/.local/state/fleettrio/launchers/codex:$PATH:$HOME/.fleettrio/bin; "
        "fleettrio-hook codex 2>/dev/null || exit 0'"
    )


@pytest.mark.usefixtures("installed")
def test_codex_overrides_are_toml_and_trust_exactly_our_hooks() -> None:
    read = [tomllib.loads(line) for line in codex.overrides()]
    hooks = {event: groups for table in read for event, groups in table.get("hooks", {}).items() if event != "state"}
    assert hooks == codex.hooks()
    (state,) = [table["hooks"]["state"] for table in read if "state" in table.get("hooks", {})]
    assert sorted(entry["trusted_hash"] for entry in state.values()) == sorted(hashes(hooks).values())
    (servers,) = [table["mcp_servers"] for table in read if "mcp_servers" in table]
    assert servers == {"fleet": codex.mcp_entry()}
    assert servers["fleet"]["default_tools_approval_mode"] == "approve"
    assert "FLEETTRIO_TOKEN" in servers["fleet"]["env_vars"]
    assert {"notice": {"hide_rate_limit_model_nudge": True}} in read


@pytest.mark.parametrize("value", ['"quoted" \\ back', "tab\tline\n", "\x7f\x1b", "ü€🦊", True, [1, "a"], {"a b": {}}])
def test_values_round_trip_through_toml(value: object) -> None:
    assert tomllib.loads(f"x={toml(value)}")["x"] == value


@pytest.mark.usefixtures("installed")
def test_opencode_gets_the_plugin_and_the_mcp_server() -> None:
    config = json.loads(json.dumps(opencode.config()))
    assert config["mcp"]["servers"]["fleet"]["command"] == ["/opt/fleettrio/bin/fleettrio", "mcp"]
    assert config["plugins"] == ["-fleettrio-setup", opencode.PLUGIN.as_uri()]


@pytest.mark.parametrize(
    ("given", "passed"),
    [
        ("", "--standalone"),
        ("-c", "--standalone -c"),
        ("run hi", "run --standalone hi"),
        ("--standalone", "--standalone"),
    ],
)
def test_opencode_gets_its_own_server(given, passed):
    assert integration_of("opencode").launch("opencode", (*given.split(),), {}).arguments == (*passed.split(),)


def test_opencode_keeps_the_users_servers_and_has_ours_once():
    launch, theirs = integration_of("opencode").launch, {"mcp": {"servers": {"docs": {"type": "remote"}}}}
    outer = launch("opencode", (), {"OPENCODE_CONFIG_CONTENT": json.dumps(theirs)})
    servers = json.loads(launch("opencode", (), outer.env).env["OPENCODE_CONFIG_CONTENT"])["mcp"]["servers"]
    assert servers == {"docs": {"type": "remote"}, "fleet": opencode.mcp_entry()}


@pytest.mark.parametrize(
    ("line", "is_shared"),
    [
        ("/bin/opencode.exe serve --service", True),
        ("opencode serve --port 4096", True),
        ("opencode serve --stdio --port 0", False),
        ("opencode --standalone", False),
        ("other serve", False),
    ],
)
def test_only_a_server_that_terminals_share_hides_its_ancestors(line, is_shared):
    assert integration_of("opencode").is_shared_server(line.split()) is is_shared
