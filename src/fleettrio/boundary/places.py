"""Expand, resolve and compare the paths of which the rules consist."""

import contextlib
import os
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path

TMP = "/tmp"  # noqa: S108
_DEFAULTS = {
    "XDG_CACHE_HOME": "$HOME/.cache",
    "XDG_CONFIG_HOME": "$HOME/.config",
    "XDG_DATA_HOME": "$HOME/.local/share",
    "XDG_STATE_HOME": "$HOME/.local/state",
    "AZURE_CONFIG_DIR": "$HOME/.azure",
    "BUN_INSTALL": "$HOME/.bun",
    "CARGO_HOME": "$HOME/.cargo",
    "CLAUDE_CONFIG_DIR": "$HOME/.claude",
    "CLOUDSDK_CONFIG": "$HOME/.config/gcloud",
    "CODEX_HOME": "$HOME/.codex",
    "DOCKER_CONFIG": "$HOME/.docker",
    "GOPATH": "$HOME/go",
    "GRADLE_USER_HOME": "$HOME/.gradle",
    "RUSTUP_HOME": "$HOME/.rustup",
    "UV_TOOL_DIR": "$XDG_DATA_HOME/uv/tools",
}


def located(templates: str, env: Mapping[str, str]) -> list[str]:
    """Expand words that start with a variable, such as `$CARGO_HOME/git`. Omit those that give no absolute path."""
    found = []
    for word in templates.split():
        name, slash, rest = word.removeprefix("$").partition("/")
        value = env.get(name, "").partition(":")[0] if name in ("GOPATH", "KUBECONFIG") else env.get(name, "")
        if name == "HOME":
            value = value or os.path.expanduser("~")
        if os.path.isabs(value):
            found.append(value + slash + rest)
        elif name in _DEFAULTS:
            found += located(_DEFAULTS[name] + slash + rest, env)
    return found


def moved_and_usual(templates: str, env: Mapping[str, str]) -> list[str]:
    """Like `located`, with the default places too, because not every program follows the variables."""
    return [*located(templates, env), *located(templates, {"HOME": env.get("HOME", "")})]


def create(paths: Iterable[str]) -> None:
    """Create files, and the folders that end with a slash, because a rule needs something that exists."""
    for path in paths:
        with contextlib.suppress(OSError):  # the program that needs it reports that
            os.makedirs(os.path.dirname(path), exist_ok=True)
            if not os.path.lexists(path):
                Path(path).touch()


def real(paths: Iterable[str | Path]) -> tuple[str, ...]:
    """Resolve the paths that exist."""
    return (*dict.fromkeys(os.path.realpath(path) for path in dict.fromkeys(paths) if os.path.exists(path)),)


def link_below(path: str, folders: Sequence[str]) -> str:
    """Return a symlink in one of `folders` through which an existing path leads, or ""."""
    steps = (Path(path), *Path(path).parents) if os.path.exists(path) else ()
    for step in filter(Path.is_symlink, steps):
        parent = os.path.realpath(step.parent)
        if is_below(parent, folders):
            return str(step)
        if link := link_below(os.path.join(parent, os.readlink(step)), folders):
            return link
    return ""


def is_below(path: str, folders: Iterable[str]) -> bool:
    """Return whether a resolved path is one of `folders`, or lies in one."""
    return f"{path}/".startswith((*(folder.rstrip("/") + "/" for folder in folders),))
