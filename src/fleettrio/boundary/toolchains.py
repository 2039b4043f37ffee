"""Find the toolchains in the closed folders, and their settings. They are readable inside."""

import os
from collections.abc import Mapping, Sequence

from fleettrio.boundary.places import is_below, link_below, located, real

_SETTINGS = """$HOME/.gitconfig $XDG_CONFIG_HOME/git $HOME/.profile $HOME/.bash_profile $HOME/.bashrc $HOME/.zshenv
    $HOME/.zshrc $HOME/.zprofile $HOME/.local/lib $XDG_CONFIG_HOME/pip $XDG_CONFIG_HOME/uv $XDG_CONFIG_HOME/go
    $UV_TOOL_DIR $RUSTUP_HOME"""
_CREDENTIALS = "$HOME/.npmrc $HOME/.netrc $HOME/.m2/settings.xml $GRADLE_USER_HOME/gradle.properties"


def readable_toolchains(env: Mapping[str, str], closed: Sequence[str], writable: Sequence[str]) -> tuple[str, ...]:
    """Return resolved paths in the `closed` folders. No symlink in a `writable` folder counts."""
    entries = [each for each in env.get("PATH", "").split(":") if os.path.isabs(each)]
    folders = [each for each in real(entries) if is_below(each, closed) and os.path.isdir(each)]
    found = [*folders, *located(_SETTINGS, env), *credential_files(env)]
    return real(path for path in found if not link_below(path, writable))


def credential_files(env: Mapping[str, str]) -> list[str]:
    """Return the readable files that may hold a credential, whose values are therefore secrets of a run."""
    return [path for path in located(_CREDENTIALS, env) if os.path.isfile(path)]
