"""Find user settings that silently disable fleettrio's hooks or tools.

Only the files that setup writes are checked; project or administrator settings may conflict too. A file that cannot be
parsed yields no conflicts, because setup reports that error itself.
"""

from __future__ import annotations

import codecs
import contextlib
import json
from collections.abc import Iterator
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Any

import msgspec

from fleettrio._util.dotfiles import Dotfile, as_text, read_dotfile
from fleettrio.integrations.harnesses.programs import MCP_NAME
from fleettrio.integrations.setup.json_edit import EditError, read_json
from fleettrio.integrations.setup.plans import Plan
from fleettrio.integrations.setup.toml_edit import read_toml

__all__ = ("Conflict", "find_conflicts")

_TOOLS = f"mcp__{MCP_NAME}"


class Conflict(msgspec.Struct, frozen=True):
    """A setting in `file` that keeps the integration from working."""

    file: Path
    detail: str
    """The rest of a sentence that begins with the file's name."""


def find_conflicts(plan: Plan) -> list[Conflict]:
    """Return the conflicts in the harness's settings. Raise `ConfigError` if a file cannot be read."""
    if plan.harness == "claude":
        file = plan.folder / "settings.json"
        return [Conflict(file, detail) for detail in _claude_conflicts(as_text(read_dotfile(file)))]
    if plan.harness == "codex":
        file, hooks = plan.folder / "config.toml", plan.folder / "hooks.json"
        return [
            *(Conflict(file, detail) for detail in _codex_conflicts(as_text(read_dotfile(file)))),
            *(Conflict(hooks, detail) for detail in _codex_hook_conflicts(read_dotfile(hooks))),
        ]
    return []


def _claude_conflicts(text: str) -> Iterator[str]:
    try:
        settings = read_json(text).value
    except EditError:
        return
    if text.strip() and not _is_strict_json(text):
        yield "has comments or a trailing comma: Claude Code ignores the whole file, including fleettrio's hooks"
    if _lookup(settings, "disableAllHooks") is True:
        yield "sets disableAllHooks, so fleettrio's hooks do not run"
    denied = _lookup(settings, "permissions", "deny")
    for rule in denied if isinstance(denied, list) else []:
        if isinstance(rule, str) and (rule == _TOOLS or fnmatchcase(f"{_TOOLS}__", rule)):
            yield f"denies fleettrio's tools: permissions.deny has {rule}"


def _codex_conflicts(text: str) -> Iterator[str]:
    with contextlib.suppress(EditError):
        if _lookup(read_toml(text), "features", "hooks") is False:
            yield "sets hooks = false in [features], so fleettrio's hooks do not run"


def _codex_hook_conflicts(file: Dotfile) -> Iterator[str]:
    effect = "Codex ignores the whole file, including fleettrio's hooks"
    if (file.data or b"").startswith(codecs.BOM_UTF8):
        yield f"starts with a byte order mark: {effect}"
    with contextlib.suppress(EditError):
        read_json(text := as_text(file))
        if text.strip() and not _is_strict_json(text):
            yield f"has comments or a trailing comma: {effect}"


def _is_strict_json(text: str) -> bool:
    try:
        json.loads(text)
    except ValueError:
        return False
    return True


def _lookup(value: Any, *names: str) -> Any:
    for name in names:
        value = value.get(name) if isinstance(value, dict) else None
    return value
