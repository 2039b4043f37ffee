"""Starting Copilot CLI: its arguments and its plugin."""

import json
import subprocess
from pathlib import Path

import pytest

from fleettrio.integrations.harnesses import programs
from fleettrio.integrations.harnesses.copilot.launch import RESUME, launch
from fleettrio.integrations.harnesses.launch import option_value

SESSION = "4bcffb00-b916-4f78-be93-4c467bc2338c"


def test_every_hook_of_the_plugin_runs_this_installation(monkeypatch, tmp_path):
    program = tmp_path / "it's $odd" / "fleettrio-hook"
    program.parent.mkdir()
    program.write_text('#!/bin/sh\necho "$1"; cat\n')
    program.chmod(0o755)
    monkeypatch.setattr(programs, "_installed", lambda *_: [str(program)])
    monkeypatch.setattr(programs, "_HOOK_SCRIPT", tmp_path / "gone.py")
    started = launch("copilot", (), {})
    plugin = Path(option_value(started.arguments, ("--plugin-dir",)))
    hooks = json.loads((plugin / json.loads((plugin / "plugin.json").read_text())["hooks"]).read_text())["hooks"]
    (command,) = {handler["bash"] for handlers in hooks.values() for handler in handlers}
    assert subprocess.check_output(["bash", "-c", command], input=b"{}", env=started.env) == b"copilot\n{}"


def test_new_session_gets_an_id():
    started = launch("copilot", ("-i", "hello"), {})
    assert started.arguments[-4:] == ("--session-id", started.session, "-i", "hello")


@pytest.mark.parametrize(
    ("arguments", "session"),
    [
        ((*RESUME.arguments, SESSION), SESSION),
        ((f"--resume={SESSION}",), SESSION),
        (("--resume", "my feature"), ""),
        (("--continue",), ""),
    ],
)
def test_selected_session_is_not_replaced(arguments, session):
    started = launch("copilot", arguments, {})
    assert (started.session, started.arguments.count("--session-id")) == (session, arguments.count("--session-id"))


def test_relaunch_keeps_restrictions_and_drops_prompts_and_secrets():
    kept = ["--deny-tool", "shell(git push)", "write", "--model=gpt-5.4"]
    given = ["-i", "delete it", *kept, "--additional-mcp-config", '{"token": 1}']
    assert RESUME.select(given) == (kept, ["--additional-mcp-config"])
