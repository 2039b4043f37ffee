"""`setup` is idempotent on realistic settings files, and `--undo` restores them byte for byte."""

import dataclasses
import json
import os
import pathlib
import re
import tomllib
from collections.abc import Callable

import pytest

from fleettrio.config.paths import resolve_paths
from fleettrio.daemon.mcp.registry import TOOLS
from fleettrio.integrations.edits.json_edit import read_json
from fleettrio.integrations.edits.toml_edit import read_toml
from fleettrio.integrations.harnesses import integration_of
from fleettrio.integrations.harnesses.programs import Style
from fleettrio.integrations.setup.changes import Setup
from fleettrio.integrations.setup.undo_log import UndoLog
from tests.architecture.sources import ROOT
from tests.support.cli.fake_daemon import Cli
from tests.support.patching import patch_in_thread

FILES = pathlib.Path(__file__).with_name("dotfiles")
LOCATIONS = {
    "claude": {"claude-settings.json": ".claude/settings.json", "claude-state.json": ".claude.json"},
    "codex": {"codex-config.toml": ".codex/config.toml", "codex-hooks.json": ".codex/hooks.json"},
    "opencode": {"opencode.jsonc": ".config/opencode/opencode.jsonc"},
}
FORMS: dict[str, Callable[[bytes], bytes]] = {
    "unchanged": lambda data: data,
    "CRLF": lambda data: data.replace(b"\n", b"\r\n"),
    "no final newline": lambda data: data.rstrip(b"\n"),
    "BOM": lambda data: b"\xef\xbb\xbf" + data,
}


@dataclasses.dataclass
class User:
    """A user's home directory and a runner for commands in it."""

    folder: pathlib.Path
    cli: Cli

    def write(self, location: str, data: bytes) -> pathlib.Path:
        file = self.folder / location
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(data)
        return file

    def add_settings(self, harness: str, form: str = "unchanged") -> None:
        for name, location in LOCATIONS[harness].items():
            self.write(location, FORMS[form]((FILES / name).read_bytes()))

    def tree(self) -> dict[str, bytes | str]:
        """Map the path of every file, symlink and directory to its content."""
        found: dict[str, bytes | str] = {}
        for path in sorted(self.folder.rglob("*")):
            name = str(path.relative_to(self.folder))
            if path.is_symlink():
                found[name] = f"→ {os.readlink(path)}"
            else:
                found[name] = path.read_bytes() if path.is_file() else "folder"
        return found

    def ok(self, *args: str) -> str:
        done = self.cli(*args)
        assert done.code == 0, done.err
        return done.text


def has_diff(output: str) -> bool:
    return "\n+++ " in output


@pytest.fixture
def user(cli: Cli, folder: pathlib.Path) -> User:
    return User(folder, cli)


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("harness", LOCATIONS)
def test_setup_is_idempotent_and_undo_restores_exact_bytes(user: User, harness: str, form: str) -> None:
    user.add_settings(harness, form)
    before = user.tree()
    assert has_diff(user.ok("setup", harness, "--yes"))
    once = user.tree()
    assert once != before
    assert not has_diff(user.ok("setup", harness, "--yes"))
    assert user.tree() == once
    user.ok("setup", harness, "--undo", "--yes")
    assert user.tree() == before
    assert not has_diff(user.ok("setup", harness, "--undo", "--yes"))


@pytest.mark.parametrize("harness", LOCATIONS)
def test_undo_removes_files_that_setup_created(user: User, harness: str) -> None:
    user.ok("setup", harness, "--yes")
    assert user.tree()
    user.ok("setup", harness, "--undo", "--yes")
    assert user.tree() == {}


def test_claude_setup_adds_hooks_server_and_permission(user: User) -> None:
    user.add_settings("claude")
    user.ok("setup", "claude", "--yes")
    settings = json.loads((user.folder / ".claude/settings.json").read_bytes())
    stops = settings["hooks"]["Stop"]
    assert stops[0]["hooks"][0]["command"].startswith("notify-send")
    assert [handler.get("asyncRewake", False) for handler in stops[1]["hooks"]] == [False, True]
    assert {"UserPromptSubmit", "SessionStart", "Stop", "Notification", "SessionEnd", "PermissionRequest"} <= set(
        settings["hooks"]
    )
    assert settings["permissions"]["allow"][-1] == "mcp__fleet__*"
    assert settings["permissions"]["deny"] == ["Read(./.env)"]
    state = json.loads((user.folder / ".claude.json").read_bytes())
    server = state["mcpServers"]["fleet"]
    assert server["alwaysLoad"] is True
    assert state["projects"]["/home/ann/src/parser"]["mcpServers"]["fleet"]["command"] == "/opt/ships/fleet"
    assert (user.folder / ".claude/skills/fleet/SKILL.md").read_text("utf-8").startswith("---\nname: fleet\n")


def test_codex_setup_adds_hooks_and_preapproved_server(user: User) -> None:
    user.add_settings("codex")
    user.ok("setup", "codex", "--yes")
    text = (user.folder / ".codex/config.toml").read_text("utf-8")
    assert text.startswith((FILES / "codex-config.toml").read_text("utf-8"))
    server = tomllib.loads(text)["mcp_servers"]["fleet"]
    assert server["default_tools_approval_mode"] == "approve"
    assert "required" not in server, "a removed package must not keep Codex from starting"
    hooks = json.loads((user.folder / ".codex/hooks.json").read_bytes())["hooks"]
    assert hooks["SessionStart"][0]["hooks"][0]["command"] == "cat ~/notes.md"
    assert all("fleettrio" in groups[-1]["hooks"][0]["command"] for groups in hooks.values())


def test_opencode_setup_adds_server_and_plugin_and_keeps_comments(user: User) -> None:
    user.add_settings("opencode")
    user.ok("setup", "opencode", "--yes")
    text = (user.folder / ".config/opencode/opencode.jsonc").read_text("utf-8")
    value = read_json(text).value
    assert list(value["mcp"]) == ["docs", "servers"]
    assert value["mcp"]["servers"]["fleet"]["type"] == "local"
    plugin = (user.folder / ".config/opencode/plugins/fleettrio.js").read_text("utf-8")
    assert "chat.message" in plugin
    assert 'JSON.parse(process.env.FLEETTRIO_HOOK || "[' in plugin, "the plugin embeds the hook's path"
    assert 'const ID = "fleettrio-setup"' in plugin, "`fleettrio opencode` disables this copy by its id"
    for comment in ("// Mine. Keep the order!", "// the cheap one", '/* "theme": "system", */', '// "old"'):
        assert comment in text


def undo_notes(harness: str) -> set[str]:
    """Return the explanations that an undo would give for its changes."""
    return {change.note for change in Setup(harness, os.environ, UndoLog(resolve_paths(os.environ))).plan_undo()}


@pytest.mark.parametrize("harness", LOCATIONS)
def test_undo_keeps_later_user_edits(user: User, harness: str) -> None:
    user.add_settings(harness)
    user.ok("setup", harness, "--yes")
    unedited_notes = undo_notes(harness)
    wanted = {}
    for name, location in LOCATIONS[harness].items():
        file, edit = user.folder / location, (b"ann", b"eve")
        before = (FILES / name).read_bytes()
        old, new = (b'"model"', b'"newmodel"') if b'"model"' in before else edit
        if old not in before:
            old, new = b"notes.md", b"other.md"
        file.write_bytes(file.read_bytes().replace(old, new))
        wanted[location] = before.replace(old, new)
    notes = undo_notes(harness)
    output = user.ok("setup", harness, "--undo", "--yes")
    assert notes - unedited_notes
    assert all(note in " ".join(output.split()) for note in notes)
    assert {name: data for name, data in user.tree().items() if data != "folder"} == wanted


def test_undo_keeps_tables_appended_after_setup(user: User) -> None:
    user.add_settings("codex")
    user.ok("setup", "codex", "--yes")
    config = user.folder / ".codex/config.toml"
    added = b'\n[mcp_servers.fleet.tools.fleet_send]\napproval_mode = "approve"\n\n# mine\n[features]\nhooks = true\n'
    config.write_bytes(config.read_bytes() + added)
    assert not has_diff(user.ok("setup", "codex", "--yes")), "Codex may add to fleettrio's table"
    user.ok("setup", "codex", "--undo", "--yes")
    before = (FILES / "codex-config.toml").read_bytes()
    assert config.read_bytes() == before + b"\n# mine\n[features]\nhooks = true\n"


def test_undo_keeps_user_handler_in_shared_hook_group(user: User) -> None:
    user.ok("setup", "claude", "--yes")
    file = user.folder / ".claude/settings.json"
    settings = json.loads(file.read_bytes())
    settings["hooks"]["Stop"][0]["hooks"].append({"type": "command", "command": "say done"})
    file.write_text(json.dumps(settings), "utf-8")
    user.ok("setup", "claude", "--undo", "--yes")
    left = json.loads(file.read_bytes())
    assert left == {"hooks": {"Stop": [{"hooks": [{"type": "command", "command": "say done"}]}]}}


def test_undo_keeps_preexisting_permission(user: User) -> None:
    file = user.write(".claude/settings.json", b'{"permissions": {"allow": ["mcp__fleet__*"]}}')
    user.ok("setup", "claude", "--yes")
    file.write_bytes(file.read_bytes() + b"\n")
    user.ok("setup", "claude", "--undo", "--yes")
    assert file.read_bytes() == b'{"permissions": {"allow": ["mcp__fleet__*"]}}\n'


def test_repeated_setup_keeps_user_additions_to_server_entry(user: User) -> None:
    user.ok("setup", "claude", "--yes")
    file = user.folder / ".claude.json"
    state = json.loads(file.read_bytes())
    state["mcpServers"]["fleet"]["env"] = {"FLEETTRIO_HOME": "/srv/fleet"}
    file.write_text(json.dumps(state), "utf-8")
    assert not has_diff(user.ok("setup", "claude", "--yes"))
    user.ok("setup", "claude", "--undo", "--yes")
    assert not file.exists()


def test_setup_replaces_outdated_entries_and_undo_restores_original(user: User) -> None:
    user.add_settings("claude")
    before = user.tree()
    user.ok("setup", "claude", "--yes")
    file = user.folder / ".claude/settings.json"
    once = file.read_bytes()
    file.write_bytes(once.replace(b'"asyncRewake": true', b'"asyncRewake": false'))
    user.ok("setup", "claude", "--yes")
    assert file.read_bytes() == once
    user.ok("setup", "claude", "--undo", "--yes")
    assert user.tree() == before


def test_undo_works_without_setup_record(user: User) -> None:
    user.add_settings("claude")
    before = user.tree()
    user.ok("setup", "claude", "--yes")
    recorded_notes = undo_notes("claude")
    (user.cli.home / "state" / "setup" / "claude.json").unlink()
    notes = undo_notes("claude")
    output = user.ok("setup", "claude", "--undo", "--yes")
    assert notes - recorded_notes
    assert all(note in " ".join(output.split()) for note in notes)
    left = user.tree()
    assert {name: data for name, data in left.items() if data != "folder"} == {
        name: data for name, data in before.items() if data != "folder"
    }


@pytest.mark.parametrize(
    ("harness", "location", "data", "expected"),
    [
        ("claude", ".claude/settings.json", b'{"model": "opus",, }', "line 1"),
        ("claude", ".claude/settings.json", b'{\n  "hooks": "none"\n}', "hooks"),
        ("claude", ".claude/settings.json", b"\xff\xfe{\x00}\x00", "UTF-8"),
        ("claude", ".claude/settings.json", b"[" * 5000, "levels"),
        ("claude", ".claude.json", b'{"mcpServers": {"fleet": {"command": "ships"}}}', "mcpServers.fleet"),
        ("claude", ".claude/skills/fleet/SKILL.md", b"all about ships", "SKILL.md"),
        ("codex", ".codex/config.toml", b'model = "x"\nmodel = "y"\n', "Cannot overwrite a value"),
        ("codex", ".codex/config.toml", b"mcp_servers = 5\n", "mcp_servers"),
        ("codex", ".codex/config.toml", 'model = "x"\n'.encode("utf-16-le"), "UTF-16"),
        ("codex", ".codex/config.toml", b"a = 1\n# caf\xe9\n", "line 2"),
        ("codex", ".codex/config.toml", 'model =\xa0"x"\n'.encode(), "U+00A0"),
        ("codex", ".codex/config.toml", "model = “x”\n".encode(), "U+201C"),
        ("claude", ".claude/settings.json", '{"model":\xa0"x"}'.encode(), "U+00A0"),
        ("claude", ".claude/settings.json", "{“model”: 1}".encode(), "U+201C"),
        ("claude", ".claude/settings.json", "\ufeff\ufeff{}".encode(), "U+FEFF"),
        ("opencode", ".config/opencode/opencode.json", "{}\u200b".encode(), "U+200B"),
        ("codex", ".codex/hooks.json", b'{"hooks": {"Stop": {}}}', "hooks.Stop"),
        ("opencode", ".config/opencode/opencode.json", b'{"mcp": {}} /* no end', "comment"),
    ],
)
def test_setup_names_invalid_file_and_writes_nothing(
    user: User, harness: str, location: str, data: bytes, expected: str
) -> None:
    user.write(location, data)
    before = user.tree()
    done = user.cli("setup", harness, "--yes")
    assert done.code == 3
    assert location in done.err.replace("\n       ", "")
    assert expected in " ".join(done.err.split())
    assert done.out == b""
    assert "hint:" in done.err
    assert user.tree() == before


def test_setup_writes_nothing_if_one_file_is_read_only(user: User) -> None:
    user.add_settings("claude")
    state = user.folder / ".claude.json"
    state.chmod(0o400)
    before = user.tree()
    done = user.cli("setup", "claude", "--yes")
    assert done.code == 3
    assert "read-only" in done.err
    assert "chmod u+w" in done.err
    assert user.tree() == before


@pytest.mark.parametrize("harness", LOCATIONS)
def test_generated_settings_are_changed_at_their_source(user: User, harness: str) -> None:
    """Nix home-manager links each file to a read-only copy."""
    user.add_settings(harness)
    link = user.folder / next(iter(LOCATIONS[harness].values()))
    generated = user.write("store/settings", link.read_bytes())
    user.ok("setup", harness, "--yes")
    with_entries = link.read_bytes()
    user.ok("setup", harness, "--undo", "--yes")
    link.unlink()
    link.symlink_to(generated)
    generated.chmod(0o444)
    before = user.tree()
    refused, shown = user.cli("setup", harness, "--yes"), user.cli("setup", harness, "--dry-run")
    assert (refused.code, refused.out, shown.code) == (3, b"", 3)
    assert {"--dry-run", str(generated)} <= set(re.split(r"[\s;)]+", refused.err))
    assert has_diff(shown.text)
    assert user.tree() == before
    generated.unlink()
    user.write("store/settings", with_entries).chmod(0o444)
    user.ok("setup", harness, "--yes")
    assert Setup(harness, os.environ, UndoLog(resolve_paths(os.environ))).missing() == []


@pytest.mark.parametrize("newline", ["\n", "\r\n"])
@pytest.mark.parametrize(
    "servers",
    [
        'mcp_servers = { docs = { command = "x" } } # mine\n',
        'mcp_servers={docs={command="x"}}',
        "mcp_servers = {}\n",
        'mcp_servers = {\n  docs = { command = "x" } # TOML 1.1\n}\n',
        'mcp_servers.docs.command = "x"\nother = 1\n[features]\n',
        '[mcp_servers]\ndocs = { command = "x" }\n\n# mine\n[features]\n',
    ],
)
def test_servers_in_any_toml_form_are_restored_exactly(user: User, servers: str, newline: str) -> None:
    original = f'model = "a"\n{servers}'.replace("\n", newline).encode()
    file = user.write(".codex/config.toml", original)
    user.ok("setup", "codex", "--yes")
    assert "fleet" in read_toml(file.read_bytes().decode())["mcp_servers"]
    assert not has_diff(user.ok("setup", "codex", "--yes"))
    file.write_bytes(file.read_bytes().replace(b'"a"', b'"b"'))  # so that undo cannot use the backup
    user.ok("setup", "codex", "--undo", "--yes")
    assert file.read_bytes() == original.replace(b'"a"', b'"b"')


def test_comment_ends_at_a_lone_carriage_return(user: User) -> None:
    file = user.write(".config/opencode/opencode.jsonc", b'// mine\r{\r  "model": "m" // cheap\r}\r')
    user.ok("setup", "opencode", "--yes")
    assert list(read_json(file.read_bytes().decode()).value) == ["model", "mcp"]


def test_skill_converted_by_git_is_still_current(user: User) -> None:
    user.ok("setup", "claude", "--yes")
    skill = user.folder / ".claude/skills/fleet/SKILL.md"
    skill.write_bytes(FORMS["CRLF"](skill.read_bytes()))
    assert not has_diff(user.ok("setup", "claude", "--yes"))


def test_setup_preserves_symlinks_and_file_modes(user: User) -> None:
    kept = user.write("dotfiles/claude/settings.json", (FILES / "claude-settings.json").read_bytes())
    kept.chmod(0o640)
    (user.folder / ".claude").mkdir()
    link = user.folder / ".claude/settings.json"
    link.symlink_to("../dotfiles/claude/settings.json")
    before = user.tree()
    user.ok("setup", "claude", "--yes")
    assert link.is_symlink()
    assert b"fleettrio" in kept.read_bytes()
    assert kept.stat().st_mode & 0o777 == 0o640
    user.ok("setup", "claude", "--undo", "--yes")
    assert user.tree() == before
    assert kept.stat().st_mode & 0o777 == 0o640


def test_setup_rolls_back_after_partial_failure(user: User, monkeypatch: pytest.MonkeyPatch) -> None:
    user.add_settings("claude")
    before = user.tree()
    replace, done = os.replace, []

    def fail_second_write(source: str, target: pathlib.Path) -> None:
        if str(target).startswith(str(user.folder)):
            done.append(target)
            if len(done) == 4:
                raise OSError(28, "No space left on device")
        replace(source, target)

    patch_in_thread(monkeypatch, os, "replace", fail_second_write)
    ended = user.cli("setup", "claude", "--yes")
    assert ended.code == 3
    assert "No space left on device" in " ".join(ended.err.split())
    assert user.tree() == before


def test_dry_run_prints_diff_without_writing(user: User) -> None:
    user.add_settings("claude")
    before = user.tree()
    shown = user.ok("setup", "claude", "--dry-run")
    assert "+++ ~/.claude/settings.json" in shown
    assert '+    "allow": ["Bash(git diff:*)", "Bash(make:*)", "mcp__docs", "mcp__fleet__*"],' in shown
    assert user.tree() == before


def test_setup_without_terminal_requires_yes(user: User) -> None:
    before = user.tree()
    done = user.cli("setup", "claude")
    assert done.code == 2
    assert "--yes" in done.err
    assert user.tree() == before


def test_agent_cannot_run_setup(user: User, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("CLAUDECODE", "1")
    done = user.cli("setup", "claude", "--yes")
    assert done.code == 3
    assert "CLAUDECODE" in done.err
    assert user.tree() == {}


@pytest.mark.parametrize(
    ("harness", "variable", "location"),
    [
        ("claude", "CLAUDE_CONFIG_DIR", "settings.json"),
        ("claude", "CLAUDE_CONFIG_DIR", ".claude.json"),
        ("codex", "CODEX_HOME", "config.toml"),
        ("opencode", "XDG_CONFIG_HOME", "opencode/opencode.json"),
    ],
)
def test_setup_honours_harness_directory_variables(
    user: User, harness: str, variable: str, location: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv(variable, str(user.folder / "elsewhere"))
    user.ok("setup", harness, "--yes")
    assert (user.folder / "elsewhere" / location).exists()
    monkeypatch.delenv(variable)
    user.ok("setup", harness, "--undo", "--yes")
    assert user.tree() == {}, "undo works even after the variable is unset"


def test_uninstall_undoes_all_setups_and_lists_remaining_files(user: User, snapshot) -> None:
    for harness in LOCATIONS:
        user.add_settings(harness)
    before = user.tree()
    for harness in LOCATIONS:
        user.ok("setup", harness, "--yes")
    (user.cli.home / "fleettrio.toml").write_text("", "utf-8")
    output = user.ok("uninstall", "--yes")
    assert user.tree() == before
    summary = output[output.index("the daemon is not running") : output.index("to remove the package")]
    snapshot("uninstall", summary.replace(str(user.cli.home), "HOME"))


def test_purge_deletes_only_fleettrio_files(user: User) -> None:
    home = user.cli.home
    (home / "fleettrio.toml").write_text("", "utf-8")
    (home / "state" / "keys").mkdir(parents=True)
    (home / "state" / "keys" / "host.json").write_text("{}", "utf-8")
    (home / "state" / "thesis.txt").write_text("years of work", "utf-8")
    (home / "state" / "amq" / "bridge").mkdir(parents=True)
    for folder in ("environments", "files", "streams"):
        (home / "state" / folder).mkdir()
    output = user.ok("uninstall", "--purge", "--yes")
    assert [path.name for path in (home / "state").iterdir()] == ["thesis.txt"]
    assert not (home / "fleettrio.toml").exists()
    assert not (home / "state" / "keys").exists()
    assert (home / "state" / "thesis.txt").read_text("utf-8") == "years of work"
    assert f"rm -r {home}" in output
    assert str(home / "fleettrio.toml") in output
    assert str(home / "state" / "keys") in output
    assert max(len(line) for line in output.splitlines() if "pip uninstall" not in line) <= 80


@pytest.mark.parametrize("harness", ["claude", "codex", "opencode"])
def test_harness_docs_list_every_file_that_setup_writes(harness: str) -> None:
    text = (ROOT / "docs" / "how-to" / "clients.md").read_text("utf-8")
    for piece in integration_of(harness).plan({"HOME": "~"}, Style.PORTABLE).edits:
        assert f"`{piece.path}`" in text


@pytest.mark.parametrize("page", ["src/fleettrio/integrations/SKILL.md", "docs/how-to/script.md"])
def test_agent_instructions_mention_only_existing_tools(page: str) -> None:
    named = set(re.findall(r"\bfleet_\w+", (ROOT / page).read_text("utf-8")))
    assert named
    assert named <= {tool.name for tool in TOOLS}


def test_skill_is_printed_as_setup_installs_it_and_its_plan_is_read_as_intended(user: User, cli: Cli, tmp_path) -> None:
    user.ok("setup", "claude", "--yes")
    skill = cli("--skill").text
    assert skill == (user.folder / ".claude/skills/fleet/SKILL.md").read_text("utf-8")
    (example,) = re.findall(r"(?s)```markdown\n(.*?)```", skill)
    (plan := tmp_path / "export.md").write_text(example)
    result = cli("run", str(plan), "--dry-run", "--json")
    assert (result.code, result.err) == (0, "")
    tasks = json.loads(result.text)["tasks"]
    assert [task["after"] for task in tasks] == [[], [], [1, 2]]
    assert [task["title"] for task in tasks] == re.findall(r"(?m)^- (.*)", example)
    assert all(example.splitlines()[0] in task["text"] for task in tasks)
