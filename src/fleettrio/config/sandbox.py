"""Fill in the placeholders of a profile's `sandbox`.

`{cwd}` and `{socket_dir}` are paths, for any wrapper. `{mounts}` is a list of bubblewrap options, for use after
`--ro-bind / /`:

| Access | Paths |
|---|---|
| hidden | home folders, `/tmp`, `/run`, tmux's sockets, and fleettrio's configuration and state |
| read-only | the socket's folder, fleettrio's own code, and the repository's git directory |
| writable | the working directory, or else the worktree and the parts of the git directory that a commit needs |

No file through which git finds its hooks or configuration is writable. In the checkout of a run, the whole git
directory is read-only.
"""

import os
import re
import shutil
import sys
from collections.abc import Iterable, Mapping
from pathlib import Path

from fleettrio.config.paths import Paths
from fleettrio.config.profiles import MOUNTS, Profile

_TMP = "/tmp"  # noqa: S108
Mount = tuple[str, ...]
"""A bubblewrap option and its arguments, of which the last is the path in the sandbox."""


def sandboxed(
    profile: Profile, cwd: Path, workspace: Path, git_mounts: Iterable[Mount], paths: Paths, env: Mapping[str, str]
) -> tuple[str, ...]:
    """Return the command line that runs the profile's program in `cwd`. Blocks briefly, and may raise `OSError`."""
    values = {"{cwd}": str(cwd), "{socket_dir}": str(paths.run_dir)}
    argv: list[str] = []
    for word in profile.sandbox:
        if word == MOUNTS:
            argv += (part for mount in _mounts(workspace, git_mounts, paths, env) for part in mount)
        else:
            argv.append(re.sub(r"\{\w+\}", lambda found: values.get(found[0], found[0]), word))
    programs = [os.path.basename(word) for word in (*argv, profile.command[0])]
    argv += profile.command
    if "bwrap" in programs and "--chdir" not in argv:
        # Otherwise bubblewrap starts the program in another folder if the working directory is hidden.
        after = programs.index("bwrap") + 1
        argv[after:after] = "--chdir", str(cwd)
    return tuple(argv)


def checkout_mounts(checkout: Path) -> list[Mount]:
    """Return the mounts with which git can read the checkout of a run."""
    return [bind("--ro-bind", path) for path in (checkout / ".git", checkout.parent.parent / "repo.git/objects")]


def _mounts(workspace: Path, git_mounts: Iterable[Mount], paths: Paths, env: Mapping[str, str]) -> list[Mount]:
    tmux = existing([env.get("TMUX_TMPDIR", ""), _TMP])[0] / f"tmux-{os.getuid()}"
    hook_spool = paths.run_dir / "hooks"  # names the sessions of other agents
    for folder in (tmux, hook_spool):  # a folder must exist to be hidden
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    homes = ("/home", os.path.expanduser("~"), env.get("HOME", ""))
    hidden = existing([*homes, _TMP, "/run", env.get("TMPDIR", ""), env.get("XDG_RUNTIME_DIR", "")])
    private = existing([tmux, paths.config_dir, paths.state_dir, paths.keys_dir, paths.ssh_dir, hook_spool])

    def is_hidden(path: Path) -> bool:
        return any(path.is_relative_to(folder) for folder in (*hidden, *private))

    mounts: list[Mount] = [("--tmpfs", str(folder)) for folder in hidden]
    mounts.append(bind("--bind", workspace))
    mounts += git_mounts
    for path in (paths.run_dir, *installation(env)):
        real = Path(os.path.realpath(path))
        if real not in hidden and real.exists():
            if is_hidden(real) or real.is_relative_to(workspace):
                mounts.append(bind("--ro-bind", real))
            if path != real and is_hidden(path):
                mounts.append(("--ro-bind", str(real), str(path)))
    mounts += (("--tmpfs", str(folder)) for folder in private)
    # A mount covers the earlier ones at and below its path.
    return sorted(dict.fromkeys(mounts), key=lambda mount: len(Path(mount[-1]).parts))


def installation(env: Mapping[str, str]) -> list[Path]:
    """Return the paths that the `fleettrio` command and the hook program need."""
    programs = (shutil.which(name, path=env.get("PATH")) for name in ("fleettrio", "fleettrio-hook"))
    folders = [Path(sys.prefix), Path(sys.base_prefix), Path(__file__).parents[2]]
    found = [Path(program) for program in programs if program and os.path.isabs(program)]
    return [*folders, *(path for path in found if not any(map(path.is_relative_to, folders)))]


def existing(paths: Iterable[str | Path]) -> list[Path]:
    """Resolve the absolute paths that exist, except for the root."""
    real = (Path(os.path.realpath(path)) for path in paths if os.path.isabs(path) and os.path.exists(path))
    return [path for path in real if path != path.parent]


def bind(option: str, path: Path) -> Mount:
    return option, str(path), str(path)
