"""The Unix sockets of outside servers that stay open: system services, databases and the selected Docker engine."""

import contextlib
import glob
import hashlib
import json
import os
from collections.abc import Iterable, Mapping
from pathlib import Path

from fleettrio._util.landlock import around
from fleettrio.boundary.places import TMP, located, real

_SESSIONS = ("/run/user", "/run/screen", "/run/uscreens", "/run/tmux", "/run/WSL")
"""These parts of `/run` have servers that act for a user."""
_SERVICES = ("/var/lib/mysql", "/var/lib/sss/pipes", "/var/snap", "/nix/var/nix/daemon-socket")
_POSTGRESQL = ".s.PGSQL.*"
_MYSQL = "mysql*.sock"
OUTLETS = ("SSH_AUTH_SOCK", "DBUS_SESSION_BUS_ADDRESS", "TMUX")
"""The variables that lead to the user's own servers. Without them, an older kernel has some protection too."""


def service_sockets(env: Mapping[str, str]) -> list[str]:
    """Return sockets, and folders with sockets. One that leads through a symlink opens nothing."""
    private = real((*_SESSIONS, *located("$XDG_RUNTIME_DIR $SSH_AUTH_SOCK $TMUX_TMPDIR", env)))
    return [*around("/run", [*private]), *_SERVICES, *_databases(env), *real(_docker_sockets(env))]


def sockets_in(paths: Iterable[str]) -> list[str]:
    """Return those of `paths` that are sockets, and the sockets directly in the others.

    A rule for a whole writable folder would stop files from being moved into it, where they would gain that right.
    """
    found = []
    for path in real(paths):
        entries = glob.glob(f"{glob.escape(path)}/*", include_hidden=True)
        found += [each for each in (path, *entries) if Path(each).is_socket()]
    return found


def _databases(env: Mapping[str, str]) -> list[str]:
    """A server that its user has started keeps its socket in `/tmp`, or where the client's variable says."""
    postgresql = (glob.escape(folder) for folder in real((TMP, *located("$PGHOST", env))))
    patterns = (*(f"{folder}/{_POSTGRESQL}" for folder in postgresql), f"{TMP}/{_MYSQL}")
    return [*(path for pattern in patterns for path in glob.glob(pattern)), *real(located("$MYSQL_UNIX_PORT", env))]


def docker_variables(env: Mapping[str, str]) -> dict[str, str]:
    """Keep Docker with the engine that its closed settings select."""
    context = _docker_context(env)
    return {"DOCKER_CONTEXT": context} if context else {}


def docker_settings(env: Mapping[str, str]) -> list[str]:
    """Return what the `docker` command reads, apart from its logins and the keys of remote engines."""
    return located("$DOCKER_CONFIG/contexts/meta $DOCKER_CONFIG/cli-plugins", env)


def _docker_context(env: Mapping[str, str]) -> str:
    if env.get("DOCKER_HOST"):
        return ""
    return env.get("DOCKER_CONTEXT") or _docker_setting(env, "config.json", "currentContext")


def _docker_sockets(env: Mapping[str, str]) -> list[str]:
    address = env.get("DOCKER_HOST", "")
    if context := _docker_context(env):
        description = f"contexts/meta/{hashlib.sha256(os.fsencode(context)).hexdigest()}/meta.json"
        address = _docker_setting(env, description, "Endpoints", "docker", "Host")
    path = (address or "unix:///var/run/docker.sock").removeprefix("unix://")
    return [path] if os.path.isabs(path) else []


def _docker_setting(env: Mapping[str, str], file: str, *keys: str) -> str:
    with contextlib.suppress(OSError, ValueError, LookupError, TypeError):
        value = json.loads(Path(located("$DOCKER_CONFIG", env)[0], file).read_bytes())
        for key in keys:
            value = value[key]
        return value if isinstance(value, str) else ""
    return ""
