"""Starting Qwen Code: its arguments, and the copy of its system defaults."""

import json
from pathlib import Path

import pytest

from fleettrio.errors import ConfigError
from fleettrio.integrations.edits.json_edit import read_json
from fleettrio.integrations.harnesses.qwen.configuration import DEFAULTS_VARIABLE, EVENTS
from fleettrio.integrations.harnesses.qwen.launch import RESUME, launch

SESSION = "4bcffb00-b916-4f78-be93-4c467bc2338c"
OWN_HOOK = {"hooks": [{"type": "command", "command": "audit"}]}
DEFAULTS = "// set by the administrator\n" + json.dumps(
    {"hooks": {"Stop": [OWN_HOOK]}, "mcpServers": {"docs": {"command": "docs"}}, "ui": {"theme": "ANSI"}}
)


@pytest.fixture
def env(tmp_path):
    (tmp_path / ".qwen").mkdir()
    system = {"QWEN_CODE_SYSTEM_SETTINGS_PATH": str(tmp_path / "system.json")}
    return {"HOME": str(tmp_path), "FLEETTRIO_HOME": str(tmp_path / "fleettrio"), **system}


def defaults(env):
    file = Path(launch("qwen", (), env).env[DEFAULTS_VARIABLE])
    assert file.stat().st_mode & 0o777 == 0o600
    return read_json(file.read_text()).value


def test_hooks_and_trusted_tools_are_added(env):
    settings = defaults(env)
    assert list(settings["hooks"]) == list(EVENTS)
    assert settings["hooks"]["PermissionRequest"][0]["hooks"][0]["timeout"] == 24 * 3_600_000
    assert settings["mcpServers"]["fleet"].items() >= {"trust": True, "alwaysLoadTools": True}.items()


@pytest.mark.parametrize("name", ["system-defaults.json", "named.json"])
def test_existing_defaults_are_kept_and_their_file_is_unchanged(env, tmp_path, name):
    (original := tmp_path / name).write_text(DEFAULTS)
    settings = defaults(env | ({DEFAULTS_VARIABLE: str(original)} if name == "named.json" else {}))
    assert (settings["hooks"]["Stop"][0], len(settings["hooks"]["Stop"])) == (OWN_HOOK, 2)
    assert (list(settings["mcpServers"]), settings["ui"]) == (["docs", "fleet"], {"theme": "ANSI"})
    assert original.read_text() == DEFAULTS


def test_launch_from_inside_a_session_adds_nothing_twice(env):
    assert defaults(env | launch("qwen", (), env).env) == defaults(env)


@pytest.mark.parametrize("data", [b"{", b"[]", b'{"hooks": []}', b'{"mcpServers": {"fleet": {}}}', b"\xff\0\xff"])
def test_unusable_defaults_are_refused(env, tmp_path, data):
    (tmp_path / "system-defaults.json").write_bytes(data)
    with pytest.raises(ConfigError, match=r"system-defaults\.json"):
        launch("qwen", (), env)


def test_each_launch_gets_an_input_file_unless_the_user_has_one(env, tmp_path):
    first, second = (launch("qwen", ("-m", "m"), env).arguments for _ in range(2))
    assert (first[0].startswith("--input-file="), first[0] != second[0], first[1:]) == (True, True, ("-m", "m"))
    assert launch("qwen", ("--input-file", "mine"), env).arguments == ("--input-file", "mine")
    (tmp_path / ".qwen/settings.json").write_text('{"dualOutput": {"inputFile": "mine"}}')
    assert launch("qwen", (), env).arguments == ()


def test_session_is_resumed_with_its_restrictions_and_without_keys_or_prompts(env, tmp_path):
    kept = ["--approval-mode", "plan", "--exclude-tools", "edit", "write_file"]
    assert RESUME.select([*kept, "--openai-api-key", "secret", "-i", "do it"]) == (kept, ["--openai-api-key"])
    assert launch("qwen", (*RESUME.arguments, SESSION, *kept), env).session == SESSION
    assert not RESUME.is_saved(SESSION, env)
    (chats := tmp_path / ".qwen/projects/-work/chats").mkdir(parents=True)
    (chats / f"{SESSION}.jsonl").touch()
    assert not RESUME.is_saved(SESSION, env)
    (chats / f"{SESSION}.jsonl").write_text('{"type": "user"}\n')
    assert RESUME.is_saved(SESSION, env)
