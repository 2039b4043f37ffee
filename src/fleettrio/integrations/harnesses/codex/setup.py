"""The edits that setup makes to Codex's settings, and the settings that conflict with them."""

import codecs
import contextlib
from collections.abc import Iterator, Mapping
from pathlib import Path

from fleettrio._util.dotfiles import Dotfile, as_text, read_dotfile
from fleettrio.integrations.edits.conflicts import Conflict, is_strict_json, lookup
from fleettrio.integrations.edits.entries import JsonEdit, TomlEdit
from fleettrio.integrations.edits.json_edit import EditError, read_json
from fleettrio.integrations.edits.plans import Plan, home_of, hook_entries
from fleettrio.integrations.edits.toml_edit import read_toml
from fleettrio.integrations.harnesses.codex import configuration
from fleettrio.integrations.harnesses.programs import MCP_NAME, Style


def plan(env: Mapping[str, str], style: Style) -> Plan:
    folder = Path(env.get("CODEX_HOME") or home_of(env) / ".codex")
    entry = configuration.mcp_entry(style)
    return Plan(
        folder,
        (
            TomlEdit(folder / "config.toml", ("mcp_servers", MCP_NAME), entry),
            JsonEdit(folder / "hooks.json", hook_entries(configuration.hooks(style))),
        ),
        "The next time it starts, Codex asks whether you trust these hooks (you can also use /hooks). Until you do, it"
        " silently skips them.",
        hashed=folder / "hooks.json",
    )


def conflicts(folder: Path) -> list[Conflict]:
    file, hooks = folder / "config.toml", folder / "hooks.json"
    return [
        *(Conflict(file, detail) for detail in _settings_conflicts(as_text(read_dotfile(file)))),
        *(Conflict(hooks, detail) for detail in _hook_conflicts(read_dotfile(hooks))),
    ]


def _settings_conflicts(text: str) -> Iterator[str]:
    with contextlib.suppress(EditError):
        if lookup(read_toml(text), "features", "hooks") is False:
            yield "sets hooks = false in [features], so fleettrio's hooks do not run"


def _hook_conflicts(file: Dotfile) -> Iterator[str]:
    effect = "Codex ignores the whole file, including fleettrio's hooks"
    if (file.data or b"").startswith(codecs.BOM_UTF8):
        yield f"starts with a byte order mark: {effect}"
    with contextlib.suppress(EditError):
        read_json(text := as_text(file))
        if text.strip() and not is_strict_json(text):
            yield f"has comments or a trailing comma: {effect}"
