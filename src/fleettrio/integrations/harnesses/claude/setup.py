"""The edits that setup makes to Claude Code's settings, and the settings that conflict with them."""

from collections.abc import Iterator, Mapping
from fnmatch import fnmatchcase
from pathlib import Path

from fleettrio._util.dotfiles import as_text, read_dotfile
from fleettrio.integrations.edits.conflicts import Conflict, is_strict_json, lookup
from fleettrio.integrations.edits.entries import FileEdit, JsonEdit
from fleettrio.integrations.edits.json_edit import EditError, Entry, read_json
from fleettrio.integrations.edits.plans import Plan, home_of, hook_entries
from fleettrio.integrations.harnesses.claude import configuration
from fleettrio.integrations.harnesses.programs import MCP_NAME, Style
from fleettrio.integrations.skill import SKILL

_TOOLS = f"mcp__{MCP_NAME}"


def plan(env: Mapping[str, str], style: Style) -> Plan:
    config_dir = env.get("CLAUDE_CONFIG_DIR", "")
    folder = Path(config_dir) if config_dir else home_of(env) / ".claude"
    settings = configuration.settings(style)
    allowed = [Entry(("permissions", "allow", ""), rule) for rule in settings["permissions"]["allow"]]
    return Plan(
        folder,
        (
            JsonEdit(folder / "settings.json", (*hook_entries(settings["hooks"]), *allowed)),
            JsonEdit(
                (folder if config_dir else home_of(env)) / ".claude.json",
                (Entry(("mcpServers", MCP_NAME), configuration.mcp_entry(style)),),
            ),
            FileEdit(folder / "skills" / "fleet" / "SKILL.md", SKILL.read_bytes(), b"fleettrio"),
        ),
        "Claude Code sessions pick up the changes the next time they start.",
    )


def conflicts(folder: Path) -> list[Conflict]:
    file = folder / "settings.json"
    return [Conflict(file, detail) for detail in _settings_conflicts(as_text(read_dotfile(file)))]


def _settings_conflicts(text: str) -> Iterator[str]:
    try:
        settings = read_json(text).value
    except EditError:
        return
    if text.strip() and not is_strict_json(text):
        yield "has comments or a trailing comma: Claude Code ignores the whole file, including fleettrio's hooks"
    if lookup(settings, "disableAllHooks") is True:
        yield "sets disableAllHooks, so fleettrio's hooks do not run"
    denied = lookup(settings, "permissions", "deny")
    for rule in denied if isinstance(denied, list) else []:
        if isinstance(rule, str) and (rule == _TOOLS or fnmatchcase(f"{_TOOLS}__", rule)):
            yield f"denies fleettrio's tools: permissions.deny has {rule}"
