"""Hooks and the MCP server entry for Qwen Code (checked against version 0.24.4).

Qwen Code takes no hooks on its command line. They go into a copy of its system defaults, the settings file with the
lowest priority. It runs the hooks of all its settings files.
"""

import hashlib
import os
import secrets
import sys
from collections.abc import Mapping
from pathlib import Path

from fleettrio._util.files import write_atomic
from fleettrio._util.usertext import UnreadableText, decode_text
from fleettrio.config.paths import make_run_dir, resolve_paths
from fleettrio.errors import ConfigError
from fleettrio.integrations.edits.json_edit import EditError, Entry, add_entries
from fleettrio.integrations.harnesses.programs import MCP_NAME, Style, hook_command, mcp_command, permission_handler

DEFAULTS_VARIABLE = "QWEN_CODE_SYSTEM_DEFAULTS_PATH"
EVENTS = (
    "SessionStart",
    "UserPromptSubmit",
    "PermissionRequest",
    "PostToolUse",
    "PostToolUseFailure",
    "Notification",
    "Stop",
    "StopFailure",
    "SessionEnd",
)
_SYSTEM_FOLDER = "/Library/Application Support/QwenCode" if sys.platform == "darwin" else "/etc/qwen-code"
_HOOK_S = 60
"""It includes the time that Qwen Code spends drawing a long answer before it has written all of the hook's input."""
_DECIDE_MS = 86_400_000
"""Qwen Code reads a timeout of 1,000 or more as milliseconds."""


def home_of(env: Mapping[str, str]) -> Path:
    """Return the folder of the user's settings and sessions."""
    return Path(env.get("QWEN_HOME") or Path(env.get("HOME") or Path.home()) / ".qwen").expanduser()


def names_input_file(env: Mapping[str, str]) -> bool:
    """Return whether the user's or the system's settings have `dualOutput.inputFile`, which an option would replace."""
    files = (home_of(env) / "settings.json", _system_settings(env), _system_defaults(env))
    return any('"inputFile"' in _read(file) for file in files)


def write_defaults(env: Mapping[str, str]) -> Path:
    """Write a copy of the system defaults with fleettrio's entries added, and return its path.

    Launches from the same installation and original share the copy, and each renews it. Raises `ConfigError`.
    """
    paths, original = resolve_paths(env), _system_defaults(env)
    try:
        text, _ = add_entries(_read(original), _entries())
    except EditError as problem:
        raise _unusable(original, str(problem)) from None
    key = hashlib.sha256(os.fsencode(f"{original}\0{hook_command('qwen')}")).hexdigest()[:16]
    copy = paths.run_dir / f"qwen-defaults-{key}.json"
    make_run_dir(paths)
    try:
        write_atomic(copy, text.encode(), copy.with_name(f".{secrets.token_hex(8)}"), replace=True, sync=False)
    except OSError as error:
        raise ConfigError([f"cannot write {copy}: {error.strerror}"], hint="check the folder and the disk") from None
    return copy


def _entries() -> list[Entry]:
    program, *arguments = mcp_command("qwen")
    # `trust` pre-approves the tools. Without `alwaysLoadTools`, the model would have to search for them.
    server = {"command": program, "args": arguments, "trust": True, "alwaysLoadTools": True}
    hooks = [Entry(("hooks", event, ""), {"hooks": [_handler(event)]}) for event in EVENTS]
    return [*hooks, Entry(("mcpServers", MCP_NAME), server)]


def _handler(event: str) -> dict[str, object]:
    if event == "PermissionRequest":
        return permission_handler("qwen", Style.DIRECT) | {"timeout": _DECIDE_MS}
    return {"type": "command", "command": hook_command("qwen"), "timeout": _HOOK_S}


def _system_settings(env: Mapping[str, str]) -> Path:
    return Path(env.get("QWEN_CODE_SYSTEM_SETTINGS_PATH") or f"{_SYSTEM_FOLDER}/settings.json")


def _system_defaults(env: Mapping[str, str]) -> Path:
    return Path(env.get(DEFAULTS_VARIABLE) or _system_settings(env).parent / "system-defaults.json").absolute()


def _read(file: Path) -> str:
    """Return the text of a settings file, which is empty if the file does not exist."""
    try:
        return decode_text(file.read_bytes()) if os.path.exists(file) else ""
    except OSError as error:
        raise _unusable(file, str(error.strerror)) from None
    except UnreadableText as problem:
        raise _unusable(file, str(problem)) from None


def _unusable(file: Path, problem: str) -> ConfigError:
    return ConfigError([f"cannot use Qwen Code's settings in {file}: {problem}"], hint="fix that file")
