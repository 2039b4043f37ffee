"""The permissions of a client that nobody watches."""

import json

import pytest

from fleettrio.core.model.delegates import Permit
from fleettrio.daemon.runtime.permissions import Request
from fleettrio.integrations.harnesses import integration_of
from fleettrio.integrations.harnesses.unattended import Unattended
from fleettrio.transports.harness import load_harness

SETTINGS = {
    "claude": (".claude/settings.json", '{"permissions": {"defaultMode": "%s"}}'),
    "codex": (".codex/config.toml", 'sandbox_mode = "%s"'),
    "qwen": (".qwen/settings.json", '{"tools": {"approvalMode": "%s"}}'),
}


@pytest.mark.parametrize(
    ("client", "mode", "added"),
    [
        ("claude", "plan", ["--permission-mode=acceptEdits"]),
        ("claude", "auto", []),
        ("claude", "bypassPermissions", []),
        ("codex", "read-only", ["--sandbox=workspace-write"]),
        ("codex", "danger-full-access", []),
        ("qwen", "default", ["--approval-mode=auto-edit"]),
        ("qwen", "yolo", []),
    ],
)
def test_a_mode_is_raised_to_editing_the_whole_worktree_and_never_lowered(tmp_path, client, mode, added):
    name, template = SETTINGS[client]
    (tmp_path / name).parent.mkdir()
    (tmp_path / name).write_text(template % mode)
    env = {"HOME": str(tmp_path), "FLEETTRIO_HOME": str(tmp_path / "home")}
    integration = integration_of(client)
    plan = integration.launch("false", (), env)
    permitted = integration.permit(plan, Unattended((), False, tmp_path / "tree", tmp_path / "tree/folder", env))
    assert permitted.arguments[len(plan.arguments) :] == (*added, f"--add-dir={tmp_path}/tree")


@pytest.mark.parametrize(
    ("tool", "command", "allow"),
    [("Bash", "make test", True), ("Bash", "make test; rm x", None), ("mcp__ssh__run", "make test", None)],
)
def test_a_permit_covers_only_its_exact_shell_commands(tool, command, allow):
    fields = {"hook_event_name": "PermissionRequest", "tool_name": tool, "tool_input": {"command": command}}
    request = Request(integration_of("codex").dialect.read(json.dumps(fields).encode()), 0)
    request.apply(Permit(("make test",)))
    assert request.allow is allow


@pytest.mark.parametrize(
    ("footer", "is_loading"),
    [("  ? for shortcuts", True), ("  scripted default · ~/work\n  ← for agents · ? for shortcuts", False)],
)
def test_codex_may_still_ask_for_trust_until_it_shows_its_status_line(footer, is_loading):
    screen = f"  >_ OpenAI Codex (v0.177.4)\n\n› Ask Codex to do anything\n\n{footer}\n"
    assert bool(load_harness("codex").loading.search(screen)) == is_loading
