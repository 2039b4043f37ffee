"""Select the environment variables that pass from a caller to the processes that fleettrio starts."""

from __future__ import annotations

import os
import shlex
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Mapping
from pathlib import Path

__all__ = (
    "HARNESS_MARKS",
    "decode_environment",
    "encode_environment",
    "inheritable",
    "login_environment",
    "session_environment",
    "without_secrets",
)

HARNESS_MARKS = (
    "CLAUDECODE",
    "CLAUDE_CODE_SESSION_ID",
    "CODEX_THREAD_ID",
    "COPILOT_CLI",
    "OPENCODE_PID",
    "PI_CODING_AGENT",
    "QWEN_CODE_SESSION_ID",
)
"""Variables that a harness sets for its child processes."""
LOGIN_LIMIT_S = 5.0

_NOT_INHERITED = frozenset(
    {
        *HARNESS_MARKS,
        *("FLEETTRIO_TOKEN", "FLEETTRIO_NAME", "FLEETTRIO_MSG_ID", "FLEETTRIO_FAILPOINT"),
        *("TMUX", "TMUX_PANE", "HERDR_ENV", "HERDR_PANE_ID", "HERDR_TAB_ID", "HERDR_WORKSPACE_ID"),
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
_SELECT_HOME = ("FLEETTRIO_", "XDG_CONFIG_HOME", "XDG_STATE_HOME", "TMUX_TMPDIR")
_PRINT_ENVIRONMENT = (
    'import os, sys; open(sys.argv[1], "wb").write(bytes(1).join(b"=".join(item) for item in os.environb.items()))'
)


def inheritable(env: Mapping[str, str]) -> dict[str, str]:
    """Return `env` without the variables that describe its process's identity, terminal or directory."""
    return {name: value for name, value in env.items() if name not in _NOT_INHERITED}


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


def login_environment(caller: Mapping[str, str]) -> dict[str, str]:
    """Return the environment of a new login shell, with the caller's fleettrio settings.

    Blocks while the shell runs.
    """
    base = session_environment(caller) | {"PATH": f"/usr/local/bin:{os.defpath}"}
    # Many users set PATH in the interactive start-up file, but some of those files fail without a terminal.
    login = _shell_environment(base, "-l", "-i") or _shell_environment(base, "-l") or base
    env = {name: value for name, value in login.items() if not name.startswith(_SELECT_HOME)}
    env |= {name: value for name, value in caller.items() if name.startswith(_SELECT_HOME)}
    for tool in ("tmux", "git", "fleettrio"):
        path = env.get("PATH", os.defpath)
        if not shutil.which(tool, path=path) and (found := shutil.which(tool, path=caller.get("PATH"))):
            env["PATH"] = f"{path}:{Path(found).absolute().parent}"
    source = str(Path(__file__).resolve().parents[2])
    if source in map(os.path.realpath, caller.get("PYTHONPATH", "").split(os.pathsep)):
        env["PYTHONPATH"] = source  # fleettrio runs from a checkout
    return env


def _shell_environment(base: Mapping[str, str], *flags: str) -> dict[str, str]:
    """Return the variables that the user's shell exports when started with `flags`; none if it fails or hangs."""
    try:
        with tempfile.NamedTemporaryFile(prefix="fleettrio-") as output:
            command = shlex.join([sys.executable, "-I", "-S", "-c", _PRINT_ENVIRONMENT, output.name])
            subprocess.run(
                [base.get("SHELL") or "/bin/sh", *flags, "-c", f"exec {command}"],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                env=base,
                cwd="/",
                start_new_session=True,
                timeout=LOGIN_LIMIT_S,
                check=True,
            )
            return decode_environment(output.read())
    except (OSError, subprocess.SubprocessError):
        return {}


def encode_environment(env: Mapping[str, str]) -> bytes:
    """Encode `env` as NUL-separated `NAME=value` entries. Values need not be UTF-8."""
    return b"\0".join(os.fsencode(f"{name}={value}") for name, value in env.items())


def decode_environment(data: bytes) -> dict[str, str]:
    entries = (os.fsdecode(entry).partition("=") for entry in data.split(b"\0"))
    return {name: value for name, _, value in entries if name}
