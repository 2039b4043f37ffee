"""Select the environment variables that pass from a caller to the processes that fleettrio starts."""

import os
from collections.abc import Mapping

HARNESS_MARKS = (
    "CLAUDECODE",
    "CLAUDE_CODE_SESSION_ID",
    "CODEX_THREAD_ID",
    "COPILOT_CLI",
    "OPENCODE_PID",
    "OPENCODE_SESSION_ID",
    "PI_CODING_AGENT",
    "QWEN_CODE_SESSION_ID",
)
"""Variables that a harness sets for its child processes."""
AUTOSTART = "FLEETTRIO_AUTOSTART"
"""Set for an `up` that another command runs because it needs the daemon."""
COMMAND_PREFIX = "FLEETTRIO_COMMAND_"
"""Starts `Paths.command_mark`. Everything inherits it except a daemon, which belongs to no command."""
LOGIN_PROBLEM = "FLEETTRIO_LOGIN_PROBLEM"
"""Tells a background process why it may lack variables of the user's login shell."""
OPERATOR_PANE = "FLEETTRIO_OPERATOR_PANE"
"""Set in a pane of the private tmux server that a key press or a `fleettrio` command has opened."""
TREE_PREFIX = "FLEETTRIO_TREE_"
"""Starts the variables that mark a process tree. A daemon that one of its members starts is no part of it."""
_AGENT_PATH_ENTRY = "/nonexistent/fleettrio-agent"
"""Marks an agent's PATH, the only variable that a `tmux` command passes to the pane that it opens."""
_HARNESS_PATH_ENDINGS = ("/codex-path",)
"""Codex takes its commands' PATH from a login shell, which may drop the mark, and then adds a folder of its own."""

_NOT_INHERITED = frozenset(
    {
        *HARNESS_MARKS,
        *("FLEETTRIO_TOKEN", "FLEETTRIO_NAME", "FLEETTRIO_MSG_ID", "FLEETTRIO_FAILPOINT", AUTOSTART, LOGIN_PROBLEM),
        "FLEETTRIO_SENDER",
        *("TMUX", "TMUX_PANE", OPERATOR_PANE, "HERDR_ENV", "HERDR_PANE_ID", "HERDR_TAB_ID", "HERDR_WORKSPACE_ID"),
        *("INVOCATION_ID", "NOTIFY_SOCKET", "PWD", "OLDPWD", "SHLVL", "_"),
        *("GIT_DIR", "GIT_WORK_TREE", "GIT_INDEX_FILE", "GIT_PREFIX"),
    }
)
_SECRET_PREFIXES = tuple(f"FLEETTRIO_{name}_" for name in ("BROKER", "COORDINATOR", "NOTIFY", "REGIONS", "RENDEZVOUS"))
"""Settings that can hold a password or a secret URL. Whole sections are dropped, because a part may be invalid."""
_SESSION = frozenset(
    {
        *("HOME", "USER", "LOGNAME", "SHELL", "LANG", "TZ", "TMPDIR", "TMUX_TMPDIR"),
        *("DISPLAY", "WAYLAND_DISPLAY", "XAUTHORITY", "DBUS_SESSION_BUS_ADDRESS", "SSH_AUTH_SOCK"),
        *("HERDR_SOCKET_PATH", "HERDR_SESSION", "SSL_CERT_FILE", "SSL_CERT_DIR", "LD_LIBRARY_PATH", "LOCALE_ARCHIVE"),
    }
)


def inheritable(env: Mapping[str, str]) -> dict[str, str]:
    """Return `env` without the variables that describe its process's identity, terminal or directory."""
    return {
        name: value for name, value in env.items() if name not in _NOT_INHERITED and not name.startswith(TREE_PREFIX)
    }


def agent_path(env: Mapping[str, str]) -> dict[str, str]:
    """Return the change to `env` by which the tmux panes that an agent opens are recognised."""
    path = env.get("PATH", "")
    return {"PATH": f"{path}:{_AGENT_PATH_ENTRY}"} if path and not has_agent_path(env) else {}


def has_agent_path(env: Mapping[str, str]) -> bool:
    """Return whether the PATH in `env` comes from an agent."""
    return any(entry.endswith((_AGENT_PATH_ENTRY, *_HARNESS_PATH_ENDINGS)) for entry in env.get("PATH", "").split(":"))


def without_secrets(env: Mapping[str, str]) -> dict[str, str]:
    """Return `env` without fleettrio's own secrets, for a program that the daemon starts."""
    return {
        name: value
        for name, value in env.items()
        if name != "FLEETTRIO_TOKEN" and not name.startswith(_SECRET_PREFIXES)
    }


def session_environment(env: Mapping[str, str]) -> dict[str, str]:
    """Return the variables of `env` that describe the user and the login session."""
    return {name: value for name, value in env.items() if name in _SESSION or name.startswith(("LC_", "XDG_"))}


def encode_environment(env: Mapping[str, str]) -> bytes:
    """Encode `env` as NUL-separated `NAME=value` entries. Values need not be UTF-8."""
    return b"\0".join(os.fsencode(f"{name}={value}") for name, value in env.items())


def decode_environment(data: bytes) -> dict[str, str]:
    entries = (os.fsdecode(entry).partition("=") for entry in data.split(b"\0"))
    return {name: value for name, _, value in entries if name}
