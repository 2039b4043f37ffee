"""The *boundary* of a run: the files that its clients, set-up and checks can write, and those that they cannot read.

It guards against careless and misled agents, not against an attacker. Nothing below a writable folder can be hidden.
"""

import contextlib
import errno
import glob
import json
import os
import shutil
import sys
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path

import msgspec

from fleettrio._util import landlock
from fleettrio.config.paths import Paths
from fleettrio.config.sandbox import installation
from fleettrio.errors import ConfigError

ABI_VARIABLE = "FLEETTRIO_LANDLOCK_ABI"
"""Imitates a kernel with an older version of Landlock, for tests."""
REMEDY = "a run on that host needs --skip-permissions, for the account's full rights, or a profile with a `sandbox`"
_OLDEST_ABI = 2
"""With version 1, no file can move to another folder, which breaks most package managers."""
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
_CACHES = {
    "sh": """$XDG_CACHE_HOME/ $TMPDIR/ $UV_CACHE_DIR/ $UV_PYTHON_INSTALL_DIR/ $PIP_CACHE_DIR/ $POETRY_CACHE_DIR/
        $PRE_COMMIT_HOME/ $npm_config_cache/ $NPM_CONFIG_CACHE/ $PNPM_HOME/ $YARN_CACHE_FOLDER/ $DENO_DIR/
        $PLAYWRIGHT_BROWSERS_PATH/ $CARGO_TARGET_DIR/ $GOCACHE/ $GOMODCACHE/ $CCACHE_DIR/ $NUGET_PACKAGES/""",
    "uv": "$XDG_DATA_HOME/uv/python/ $UV_TOOL_DIR/.lock $UV_TOOL_DIR/.gitignore",
    "hatch": "$XDG_DATA_HOME/hatch/",
    "pipenv": "$XDG_DATA_HOME/virtualenvs/",
    "node": "$HOME/.npm/ $XDG_DATA_HOME/pnpm/ $XDG_STATE_HOME/pnpm/",
    "yarn": "$HOME/.yarn/berry/",
    "bun": "$BUN_INSTALL/install/cache/",
    "cargo": """$CARGO_HOME/registry/ $CARGO_HOME/git/ $CARGO_HOME/.package-cache $CARGO_HOME/.package-cache-mutate
        $CARGO_HOME/.global-cache""",
    "rustup": "$RUSTUP_HOME/",
    "go": "$GOPATH/pkg/",
    "java": "$HOME/.m2/repository/ $HOME/.m2/wrapper/ $GRADLE_USER_HOME/",
    "dotnet": "$HOME/.nuget/packages/",
    "docker": "$DOCKER_CONFIG/buildx/",
    "just": "$XDG_RUNTIME_DIR/just/",
}
"""The writable paths, by the program for which they are created if they are missing. A folder ends with a slash."""
_SYSTEM = """/tmp /var/tmp /dev/shm /dev/mqueue /dev/null /dev/zero /dev/full /dev/random /dev/urandom /dev/tty
    /dev/ptmx /dev/pts /dev/dri /dev/dxg /dev/kfd /dev/kvm"""  # noqa: S108
CLAUDE_LOGIN = """$HOME/.claude.json $HOME/.claude.json.backup $CLAUDE_CONFIG_DIR/.claude.json
    $CLAUDE_CONFIG_DIR/.claude.json.backup $CLAUDE_CONFIG_DIR/.credentials.json $CLAUDE_CONFIG_DIR/backups"""
_HIDDEN = f"""$XDG_CONFIG_HOME/fleettrio $XDG_STATE_HOME/fleettrio
    $HOME/.ssh $HOME/.gnupg $GNUPGHOME $HOME/.password-store $PASSWORD_STORE_DIR $XDG_DATA_HOME/keyrings
    $HOME/.git-credentials $XDG_CONFIG_HOME/git/credentials $XDG_CONFIG_HOME/gh $GH_CONFIG_DIR $HOME/.pypirc
    $HOME/.aws $AWS_SHARED_CREDENTIALS_FILE $AZURE_CONFIG_DIR $CLOUDSDK_CONFIG $HOME/.kube $KUBECONFIG
    $DOCKER_CONFIG/config.json
    {CLAUDE_LOGIN} $CODEX_HOME/auth.json $XDG_DATA_HOME/opencode/auth.json
    $HOME/.copilot/config.json $HOME/.qwen/oauth_creds.json $HOME/.pi/agent/auth.json"""
_PUBLIC = """$HOME/.ssh/config $HOME/.ssh/config.d $HOME/.ssh/conf.d $HOME/.ssh/known_hosts
    $HOME/.local/state/fleettrio/launchers"""
_AZURE = ("", "$AZURE_CONFIG_DIR")
_CLOUDS = {
    "bedrock": ("$HOME/.aws $AWS_SHARED_CREDENTIALS_FILE", "$HOME/.aws/sso $HOME/.aws/cli $HOME/.aws/login"),
    "vertex": ("$CLOUDSDK_CONFIG", ""),
    "azure": _AZURE,
    "foundry": _AZURE,
}
"""The credentials and the token caches, by a part of the provider's name."""


class Boundary(msgspec.Struct, frozen=True):
    """Paths without symlinks, and variables, as `_util.landlock` takes them."""

    write: tuple[str, ...] = ()
    read: tuple[str, ...] = ()
    hide: tuple[str, ...] = ()
    env: tuple[str, ...] = ()

    def opening(self, *, write: Iterable[str] = (), read: Iterable[str] = ()) -> Boundary:
        """Allow more paths, with all that is hidden below them.

        Raises `ConfigError` if a symlink in a writable folder, which an agent may have made, would open anything.
        """
        write, read = [*write], [*read]
        changeable = (*self.write, *_real(write))
        links = {path: link for path in (*write, *read) if (link := _link_below(path, changeable))}
        writable, readable = (_real(path for path in paths if path not in links) for paths in (write, read))
        for path, link in links.items():
            option, given = ("write", ()) if path in write else ("read", {*self.read, *readable} - {"/"})
            if not _is_below(real := os.path.realpath(path), (*self.write, *writable, *given)):
                remedy = f"remove it or, if it is yours, add --{option} {real}"
                raise ConfigError([f"an agent may have made the symlink {link}, which would open {real}; {remedy}"])
        hidden = (path for path in self.hide if not _is_below(path, (*writable, *readable)))
        return Boundary((*self.write, *writable), (*self.read, *readable), (*hidden,), self.env)

    def hides(self, path: Path) -> bool:
        return _is_below(os.path.realpath(path), self.hide)

    def command(self, argv: Sequence[str], *options: str) -> tuple[str, ...]:
        """Return the command line that runs `argv` inside. Raises `ConfigError` if this host has no boundary."""
        require_boundary()
        words = (f"{key}={value}" for key, values in msgspec.structs.asdict(self).items() for value in values)
        return (sys.executable, "-I", "-S", landlock.__file__, f"abi={_abi()}", *words, *options, "--", *argv)


def boundary_of(
    checkout: Path, paths: Paths, env: Mapping[str, str], read: Iterable[str], write: Iterable[str]
) -> Boundary:
    """Return the boundary for the commands in a checkout, with the run's `--read` and `--write`.

    Blocks briefly, and may raise `ConfigError`.
    """
    for program, templates in _CACHES.items():
        missing = [path for path in located(templates, env) if not os.path.lexists(path)]
        if missing and shutil.which(program, path=env.get("PATH")):
            create(missing)
    caches = " ".join(_CACHES.values())
    usual = {"HOME": env.get("HOME", "")}  # not every program follows the variables
    hidden = _real((*located(_HIDDEN, env), *located(_HIDDEN, usual), paths.config_dir, paths.state_dir, paths.run_dir))
    linked = _real(
        entry for folder in hidden for entry in glob.glob(f"{glob.escape(folder)}/*") if os.path.islink(entry)
    )
    repository = checkout.parent.parent / "repo.git"
    public = _real(("/", repository / "objects", repository / "lfs", *installation(env), *located(_PUBLIC, env)))
    system = [*_SYSTEM.split(), *glob.glob("/dev/nvidia*")]
    if os.geteuid() != 0:
        system.append("/proc")  # as for Chromium
    return Boundary((), public, (*hidden, *linked), _variables(env)).opening(
        write=(str(checkout), *system, *located(caches, env), *located(caches, usual), *map(os.path.expanduser, write)),
        read=map(os.path.expanduser, read),
    )


def _variables(env: Mapping[str, str]) -> tuple[str, ...]:
    """Keep Chromium and nyc out of the home folder, and Docker with the engine that its hidden settings select."""
    cache = located("$XDG_CACHE_HOME", env)[0]
    added = {"CHROME_CONFIG_HOME": f"{cache}/fleettrio/chrome", "SPAWN_WRAP_SHIM_ROOT": cache}
    with contextlib.suppress(OSError, ValueError, LookupError, TypeError):
        if not env.get("DOCKER_HOST"):
            settings = Path(located("$DOCKER_CONFIG/config.json", env)[0])
            added["DOCKER_CONTEXT"] = json.loads(settings.read_bytes())["currentContext"]
    return (*(f"{name}={value}" for name, value in added.items() if not env.get(name)),)


def cloud_paths(providers: Iterable[str], env: Mapping[str, str]) -> tuple[list[str], list[str]]:
    """Return the paths that a client of these model providers must read, and those that it must write."""
    chosen = " ".join(providers).lower()
    clouds = [paths for name, paths in _CLOUDS.items() if name in chosen]
    return located(" ".join(read for read, _ in clouds), env), located(" ".join(write for _, write in clouds), env)


def checkout_of(cwd: Path, paths: Paths) -> Path | None:
    """Return the checkout of a run that `cwd` starts with, wherever a symlink in that checkout leads."""
    runs = paths.runs_dir.resolve()
    folders = (folder for folder in (*reversed(cwd.parents), cwd) if folder.parent.name == "checkouts")
    return next((folder.resolve() for folder in folders if folder.parent.parent.parent.resolve() == runs), None)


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


def create(paths: Iterable[str]) -> None:
    """Create files, and the folders that end with a slash, because a rule needs something that exists."""
    for path in paths:
        with contextlib.suppress(OSError):  # the program that needs it reports that
            os.makedirs(os.path.dirname(path), exist_ok=True)
            if not os.path.lexists(path):
                Path(path).touch()


def missing_boundary() -> str:
    """Say why this host can have no boundary, or return ""."""
    if sys.platform != "linux":
        return "only Linux has Landlock"
    try:
        version = _abi()
    except OSError as error:
        if error.errno == errno.EOPNOTSUPP:
            return "Landlock is turned off; the kernel's parameter `lsm` turns it on"
        return "the kernel has no Landlock, or a container blocks it"
    if version < _OLDEST_ABI:
        return f"the kernel's Landlock has ABI {version}, and {_OLDEST_ABI} (Linux 5.19) is needed"
    return ""


def require_boundary() -> None:
    """Raise `ConfigError` if this host can have no boundary. A stalled run shows only the message, and no hint."""
    if cause := missing_boundary():
        raise ConfigError([f"the host cannot confine agents and checks: {cause}; {REMEDY}"])


def _abi() -> int:
    return min(landlock.abi(), int(os.environ.get(ABI_VARIABLE) or sys.maxsize))


def _real(paths: Iterable[str | Path]) -> tuple[str, ...]:
    return (*dict.fromkeys(os.path.realpath(path) for path in dict.fromkeys(paths) if os.path.exists(path)),)


def _link_below(path: str, folders: Sequence[str]) -> str:
    """Return a symlink in one of `folders` through which an existing path leads, or ""."""
    steps = (Path(path), *Path(path).parents) if os.path.exists(path) else ()
    for step in filter(Path.is_symlink, steps):
        parent = os.path.realpath(step.parent)
        if _is_below(parent, folders):
            return str(step)
        if link := _link_below(os.path.join(parent, os.readlink(step)), folders):
            return link
    return ""


def _is_below(path: str, folders: Iterable[str]) -> bool:
    return f"{path}/".startswith((*(folder.rstrip("/") + "/" for folder in folders),))
