"""Gather the secrets that agents and checks get from their host: variables, credential files and logins."""

import contextlib
import functools
import json
import os
import stat
import threading
from collections.abc import Iterator, Mapping

from fleettrio._util.environment import inheritable, without_secrets
from fleettrio.boundary.toolchains import credential_files
from fleettrio.config.settings import load_config
from fleettrio.errors import ConfigError
from fleettrio.integrations.harnesses.confinement import readable_logins, settings_files
from fleettrio.runs.git.secret_values import Origins, values_of_login, values_of_settings, values_of_variable

_MAX_BYTES = 2**20

_lock = threading.Lock()
_profiles: set[frozenset[tuple[str, str]]] = set()
"""The variables that each profile has had, since an agent outlives an edit of the configuration."""
_of_files: Origins = {}
"""All that the files have had, since an agent may have read a token before it was refreshed."""


def host_secrets() -> frozenset[tuple[bytes, str]]:
    """Return each secret with its origin. A runner inherits the daemon's variables, as agents and checks do."""
    inherited = inheritable(without_secrets(os.environ))
    with _lock:
        with contextlib.suppress(ConfigError):
            _profiles.update(frozenset(profile.env.items()) for profile in load_config().profiles)
        for added in {frozenset(), *_profiles}:
            for origins in _in_files(inherited | dict(added)):
                _of_files.update(origins)
        return _in_variables(frozenset(inherited.items()).union(*_profiles)).union(_of_files.items())


@functools.lru_cache(maxsize=4)
def _in_variables(variables: frozenset[tuple[str, str]]) -> frozenset[tuple[bytes, str]]:
    return frozenset(item for variable in variables for item in values_of_variable(*variable).items())


def _in_files(env: Mapping[str, str]) -> Iterator[Origins]:
    home = os.path.join(env.get("HOME") or os.path.expanduser("~"), "")

    def name_of(path: str) -> str:
        return f"~/{path.removeprefix(home)}" if path.startswith(home) else path

    for path in (*credential_files(env), *settings_files(env)):
        with contextlib.suppress(OSError):  # agents cannot read it either
            status = os.stat(path)
            if stat.S_ISREG(status.st_mode):
                yield _in_settings(path, name_of(path), (status.st_ino, status.st_size, status.st_ctime_ns))
    for path, logins in readable_logins(env):
        yield _in_logins(json.dumps(logins, indent=1).encode()[:_MAX_BYTES], name_of(path))


@functools.lru_cache(maxsize=256)
def _in_settings(path: str, name: str, _version: object) -> Origins:
    with open(path, "rb") as file:
        return values_of_settings(file.read(_MAX_BYTES), name)


_in_logins = functools.lru_cache(maxsize=32)(values_of_login)
