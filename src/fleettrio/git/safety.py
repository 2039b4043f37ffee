"""The options and environment that make git safe on a repository that anyone may have configured.

With them, git takes no optional locks, runs no hooks, file system monitors or signature programs, and makes no network
requests. They do not disable filters, which any command that reads or writes the worktree's files may run.

Since git 2.54, a configuration file can define hooks too. That release can disable them only by name, so a command that
writes a ref or an index also needs `without_programs`.
"""

import contextlib
import os
import stat
from collections.abc import Iterable, Mapping
from pathlib import Path

from fleettrio._util.environment import without_secrets

CACHES = (
    *("__pycache__", "*.pyc", ".pytest_cache", ".mypy_cache", ".ruff_cache", ".tox", ".nox", "*.egg-info"),
    *("node_modules", ".eslintcache", ".parcel-cache", ".turbo", ".gradle", ".DS_Store"),
)
"""Patterns for the names of what tools leave in a worktree, and can create again."""
CACHE_MARKS = ("CACHEDIR.TAG", "pyvenv.cfg")
"""Files that mark a folder as a cache, as Cargo does, or as a Python environment."""
_HOOK_EVENTS = ("post-checkout", "post-index-change", "pre-auto-gc", "reference-transaction")
GIT_OPTIONS = (
    *("--no-optional-locks", "--no-pager"),
    *("-c", "core.fsmonitor=", "-c", "core.hooksPath=/dev/null", "-c", "log.showSignature=false"),
    *(word for event in _HOOK_EVENTS for word in ("-c", f"hook.{event}.enabled=false")),
)
_OLDEST_GIT = (2, 25)
OTHER_OWNER = "another user owns the repository; if you trust them, run `git config --global --add safe.directory PATH`"
_ENV = {
    "GIT_TERMINAL_PROMPT": "0",
    "GIT_LITERAL_PATHSPECS": "1",
    "GIT_NO_REPLACE_OBJECTS": "1",
    "GIT_GRAFT_FILE": "",  # like replacements, grafts would change a commit's ancestors
    "GIT_NO_LAZY_FETCH": "1",
    "GIT_ALLOW_PROTOCOL": "none",  # for git versions that lack GIT_NO_LAZY_FETCH
    "LC_ALL": "C",
}
_NO_USER_CONFIG = {"GIT_CONFIG_NOSYSTEM": "1", "GIT_CONFIG_GLOBAL": os.devnull, "GIT_ATTR_NOSYSTEM": "1"}
_MAX_ANCESTORS = 64


def git_environment(tree: str, *, user_config: bool = False) -> dict[str, str]:
    """Return the environment for git in the worktree `tree`.

    git reads only the repository's own configuration, unless `user_config` adds the user's and the system's.
    """
    env = {name: value for name, value in without_secrets(os.environ).items() if not name.startswith("GIT_")}
    inherited = {name: value for name, value in os.environ.items() if name.startswith("GIT_CONFIG_")}
    config = inherited if user_config else _NO_USER_CONFIG
    return env | _ENV | config | {"GIT_CEILING_DIRECTORIES": os.path.dirname(tree)}


def without_programs(env: Mapping[str, str], keys: Iterable[str], *, filters: bool = False) -> dict[str, str]:
    """Add the variables that disable each hook, and optionally each filter, that the configuration's `keys` define."""
    settings = {}
    for section in sorted({key.rpartition(".")[0] for key in keys}):
        if section.startswith("hook."):
            settings[f"{section}.enabled"] = "false"
        elif filters and section.startswith("filter."):
            settings |= {f"{section}.{key}": "" for key in ("smudge", "clean", "process", "required")}
    first = int(env.get("GIT_CONFIG_COUNT") or 0)
    added = {"GIT_CONFIG_COUNT": str(first + len(settings))}
    for number, (key, value) in enumerate(settings.items(), first):
        added |= {f"GIT_CONFIG_KEY_{number}": key, f"GIT_CONFIG_VALUE_{number}": value}
    return {**env, **added}


def is_owner_refused(code: int, errors: bytes) -> bool:
    """Return whether git failed because of the repository's owner. Its wording varies, but names the setting."""
    return code == 128 and b"--add safe.directory" in errors


def git_version(output: str) -> tuple[int, ...]:
    """Return the first two numbers in the output of `git --version`."""
    parts = output.removeprefix("git version ").split(".")[:2]
    return tuple(int(part) for part in parts if part.isdecimal())


def version_problem(output: str) -> str:
    """Return what is wrong with the git that printed this for `--version`, or "" unless it is known to be too old."""
    version = git_version(output)
    if len(version) == 2 and version < _OLDEST_GIT:
        return "git {}.{} is too old; runs need git {}.{} or newer".format(*version, *_OLDEST_GIT)
    return ""


def find_worktree_root(folder: str) -> str | None:
    """Return the root of the worktree that contains `folder`, or None if there is none.

    This does not run git, because a repository's configuration can point git at other directories.
    """
    if not os.path.isabs(folder):
        return None
    start = Path(os.path.realpath(folder))
    for candidate in [start, *start.parents][:_MAX_ANCESTORS]:
        with contextlib.suppress(OSError):
            mode = os.stat(candidate / ".git").st_mode  # git follows a symlink too
            if stat.S_ISREG(mode) or (stat.S_ISDIR(mode) and not _is_empty(candidate / ".git")):
                return str(candidate)
    return None


def _is_empty(git_dir: Path) -> bool:
    """git ignores an empty `.git` folder. A sandbox may leave one behind as a mount point, for example in `/tmp`."""
    try:
        return not os.path.lexists(git_dir / "HEAD") and not os.listdir(git_dir)
    except OSError:
        return False
