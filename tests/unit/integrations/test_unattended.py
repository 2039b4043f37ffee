"""The permissions of a client that nobody watches."""

import json

import pytest

from fleettrio.core.model.permit import Permit
from fleettrio.daemon.runtime.permissions import Request
from fleettrio.integrations.harnesses import integration_of
from fleettrio.integrations.harnesses.claude.launch import unapproved_servers
from fleettrio.integrations.harnesses.unattended import Unattended
from fleettrio.transports.harness import load_harness


@pytest.mark.parametrize(("mode", "added"), [("default", ["--approval-mode=auto-edit"]), ("yolo", [])])
def test_qwens_mode_is_raised_to_editing_the_whole_worktree_and_never_lowered(tmp_path, mode, added):
    (tmp_path / ".qwen").mkdir()
    (tmp_path / ".qwen/settings.json").write_text(json.dumps({"tools": {"approvalMode": mode}}))
    env = {"HOME": str(tmp_path), "FLEETTRIO_HOME": str(tmp_path / "home")}
    integration = integration_of("qwen")
    plan = integration.launch("false", (), env)
    permitted = integration.permit(plan, Unattended(Permit(), tmp_path / "tree", tmp_path / "tree/folder", env))
    assert permitted.arguments[len(plan.arguments) :] == (*added, f"--add-dir={tmp_path}/tree")


@pytest.mark.parametrize(
    ("file", "settings", "disabled"),
    [
        (".claude/settings.json", {"enabledMcpjsonServers": ["a"]}, ["b"]),
        ("tree/.claude/settings.local.json", {"enableAllProjectMcpServers": True}, []),
        (
            "tree/.claude/settings.json",
            {"enableAllProjectMcpServers": True, "enabledMcpjsonServers": ["a"]},
            ["a", "b"],
        ),
    ],
)
def test_only_its_user_can_approve_a_projects_mcp_servers(tmp_path, file, settings, disabled):
    (tmp_path / "tree").mkdir()
    (tmp_path / "tree/.mcp.json").write_text('{"mcpServers": {"a": {}, "b": {}}}')
    (tmp_path / file).parent.mkdir()
    (tmp_path / file).write_text(json.dumps(settings))
    session = Unattended(Permit(), tmp_path / "tree", tmp_path / "tree", {"HOME": str(tmp_path)})
    assert unapproved_servers(session) == disabled


@pytest.mark.parametrize(
    ("client", "tool", "command", "allow"),
    [
        ("claude", "Bash", "git push origin", True),
        ("claude", "Bash", "git push; rm x", None),
        ("codex", "Bash", "rm -f x", True),
        ("codex", "mcp__ssh__run", "git push", None),
    ],
)
def test_a_hook_approves_the_commands_of_codex_and_those_of_the_permit(client, tool, command, allow):
    fields = {"hook_event_name": "PermissionRequest", "tool_name": tool, "tool_input": {"command": command}}
    request = Request(integration_of(client).dialect.read(json.dumps(fields).encode()), 0)
    request.apply(Permit(prefixes=("git push",)), integration_of(client).dialect)
    assert request.allow is allow


def test_a_hook_approves_every_request_of_opencode_in_a_run():
    fields = {"event": "permission.asked", "title": "external_directory", "details": {"patterns": ["/etc/*"]}}
    dialect = integration_of("opencode").dialect
    for permit, allow in ((None, None), (Permit(), True)):
        request = Request(dialect.read(json.dumps(fields).encode()), 0)
        request.apply(permit, dialect)
        assert request.allow is allow


@pytest.mark.parametrize(
    ("footer", "is_loading"),
    [("  ? for shortcuts", True), ("  scripted default · ~/work\n  ← for agents · ? for shortcuts", False)],
)
def test_codex_may_still_ask_for_trust_until_it_shows_its_status_line(footer, is_loading):
    screen = f"  >_ OpenAI Codex (v0.177.4)\n\n› Ask Codex to do anything\n\n{footer}\n"
    assert bool(load_harness("codex").loading.search(screen)) == is_loading
