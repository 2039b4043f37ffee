"""The edits that setup makes for each harness. File locations follow the harness's own environment variables."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from importlib import resources
from pathlib import Path
from typing import Any

import msgspec

from fleettrio.integrations.harnesses import claude, codex, opencode
from fleettrio.integrations.harnesses.programs import MCP_NAME, Style, launchers
from fleettrio.integrations.setup.entries import Edit, FileEdit, JsonEdit, TomlEdit
from fleettrio.integrations.setup.json_edit import Entry

__all__ = ("HARNESSES", "Plan", "plan")


class Plan(msgspec.Struct, frozen=True):
    """Everything that setup installs for one harness."""

    harness: str
    title: str
    """The harness's display name."""
    folder: Path
    """The harness's settings folder, which exists if the harness has ever been run."""
    edits: tuple[Edit, ...]
    advice: str
    """Advice that is shown to the user after setup."""
    launchers: tuple[FileEdit, ...] = ()
    """The only files that depend on the machine. `edits` are the same everywhere."""
    hashed: Path | None = None
    """A file whose entries the user has approved by hash. Setup keeps older entries there while they work."""


def plan(harness: str, env: Mapping[str, str], style: Style = Style.PORTABLE) -> Plan:
    scripts = tuple(FileEdit(path, text, b"fleettrio") for path, text in launchers(harness, _home(env)).items())
    return msgspec.structs.replace(HARNESSES[harness](env, style), launchers=scripts)


def _claude(env: Mapping[str, str], style: Style) -> Plan:
    config_dir = env.get("CLAUDE_CONFIG_DIR", "")
    folder = Path(config_dir) if config_dir else _home(env) / ".claude"
    settings = claude.settings(style)
    allowed = [Entry(("permissions", "allow", ""), rule) for rule in settings["permissions"]["allow"]]
    return Plan(
        "claude",
        "Claude Code",
        folder,
        (
            JsonEdit(folder / "settings.json", (*_hooks(settings["hooks"]), *allowed)),
            JsonEdit(
                (folder if config_dir else _home(env)) / ".claude.json",
                (Entry(("mcpServers", MCP_NAME), claude.mcp_entry(style)),),
            ),
            FileEdit(folder / "skills" / "fleet" / "SKILL.md", _skill(), b"fleettrio"),
        ),
        "Claude Code sessions pick up the changes the next time they start.",
    )


def _codex(env: Mapping[str, str], style: Style) -> Plan:
    folder = Path(env.get("CODEX_HOME") or _home(env) / ".codex")
    entry = codex.mcp_entry(style)
    return Plan(
        "codex",
        "Codex",
        folder,
        (
            TomlEdit(folder / "config.toml", ("mcp_servers", MCP_NAME), entry),
            JsonEdit(folder / "hooks.json", _hooks(codex.hooks(style))),
        ),
        "The next time it starts, Codex asks whether you trust these hooks (you can also use /hooks). Until you do, it"
        " silently skips them.",
        hashed=folder / "hooks.json",
    )


def _opencode(env: Mapping[str, str], style: Style) -> Plan:
    folder = Path(env.get("XDG_CONFIG_HOME") or _home(env) / ".config") / "opencode"
    files = (folder / "opencode.jsonc", folder / "opencode.json")
    settings = next((file for file in files if file.exists()), files[-1])
    return Plan(
        "opencode",
        "opencode",
        folder,
        (
            JsonEdit(settings, (Entry(("mcp", MCP_NAME), opencode.mcp_entry(style)),)),
            FileEdit(folder / "plugins" / "fleettrio.js", opencode.plugin_text(style).encode(), b"fleettrio"),
        ),
        "opencode loads the plugin the next time it starts. If the npm registry is unreachable, that start may take a"
        " minute, because opencode tries once to download the plugin interface.",
    )


HARNESSES: dict[str, Callable[[Mapping[str, str], Style], Plan]] = {
    "claude": _claude,
    "codex": _codex,
    "opencode": _opencode,
}


def _hooks(groups: Mapping[str, list[dict[str, Any]]]) -> tuple[Entry, ...]:
    return tuple(Entry(("hooks", event, ""), group) for event, found in groups.items() for group in found)


def _skill() -> bytes:
    return resources.files("fleettrio.integrations.setup").joinpath("SKILL.md").read_bytes()


def _home(env: Mapping[str, str]) -> Path:
    return Path(env.get("HOME") or Path.home())
