"""The rules of a run for one of its checkouts. Nothing below a writable folder can be closed."""

import glob
import os
import pwd
import sys
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Protocol

import msgspec
from msgspec.structs import replace

from fleettrio._util import landlock
from fleettrio.boundary.caches import tool_variables, writable_caches
from fleettrio.boundary.credentials import client_folders, known_credentials, public_files
from fleettrio.boundary.kernel import host_abi, require_boundary, unenforced
from fleettrio.boundary.places import is_below, link_below, located, real
from fleettrio.boundary.scratch import make_scratch, scratch_of
from fleettrio.boundary.sockets import OUTLETS, docker_settings, docker_variables, service_sockets, sockets_in
from fleettrio.boundary.toolchains import readable_toolchains
from fleettrio.config.paths import Paths
from fleettrio.config.sandbox import installation
from fleettrio.errors import ConfigError

HOME = "~"
_SYSTEM = """/tmp /var/tmp /dev/shm /dev/mqueue /dev/null /dev/zero /dev/full /dev/random /dev/urandom /dev/tty
    /dev/ptmx /dev/pts /dev/dri /dev/dxg /dev/kfd /dev/kvm"""  # noqa: S108


class Terms(Protocol):
    """What a run says about its boundary. `schema.spawns.Permit` describes the fields."""

    @property
    def read(self) -> Sequence[str]: ...
    @property
    def write(self) -> Sequence[str]: ...
    @property
    def closed(self) -> Sequence[str]: ...
    @property
    def abi(self) -> int: ...


class Boundary(msgspec.Struct, frozen=True, kw_only=True):
    """Resolved paths, and variables, as `_util.landlock` takes them."""

    abi: int
    write: tuple[str, ...] = ()
    read: tuple[str, ...] = ()
    hide: tuple[str, ...] = ()
    sockets: tuple[str, ...] = ()
    env: dict[str, str] = {}
    """An empty value removes its variable."""
    home: str
    scratch: str

    def opening(self, *, write: Iterable[str] = (), read: Iterable[str] = ()) -> Boundary:
        """Allow more paths, with all that is closed below them.

        Raises `ConfigError` if a symlink in a writable folder, which an agent may have made, would open anything.
        """
        write, read = [*write], [*read]
        changeable = (*self.write, *real(write))
        links = {path: link for path in (*write, *read) if (link := link_below(path, changeable))}
        writable, readable = (real(path for path in paths if path not in links) for paths in (write, read))
        hidden = (path for path in self.hide if not is_below(path, (*writable, *readable)))
        wider = replace(self, write=(*self.write, *writable), read=(*self.read, *readable), hide=(*hidden,))

        for path, link in links.items():
            option = "write" if path in write else "read"
            target = os.path.realpath(path)
            is_open = wider.may_write(target) if option == "write" else wider._is_opened(target)
            if not is_open:
                remedy = f"remove it or, if it is yours, add --{option} {target}"
                raise ConfigError([f"an agent may have made the symlink {link}, which would open {target}; {remedy}"])
        return wider

    def closing(self, paths: Iterable[str]) -> Boundary:
        """Close files in a readable folder, even if they appear later."""
        closed = [*map(os.path.realpath, paths)]
        readable = (path for path in self.read if path not in closed)
        return replace(self, read=(*readable,), hide=(*self.hide, *closed))

    def setting(self, **variables: str) -> Boundary:
        """Set more variables. They are on a command line, so none may be secret."""
        return replace(self, env=self.env | variables)

    def may_write(self, path: str | Path) -> bool:
        return is_below(os.path.realpath(path), self.write)

    def hides(self, path: str | Path) -> bool:
        """Return whether a file there cannot be read. The rule that is nearest to it decides."""
        if self.may_write(path):
            return False
        resolved = os.path.realpath(path)
        return _nearest(resolved, self.hide) > _nearest(resolved, self.read)

    def may_connect(self, path: str) -> bool:
        """Return whether the socket of an outside server can be reached."""
        return "sockets" in unenforced(self.abi) or is_below(os.path.realpath(path), self.sockets)

    def left_open(self) -> list[str]:
        """Return what a boundary should guard and this one does not: `home`, and the subjects of `unenforced`."""
        home = [] if self.hides(self.home) else ["home"]
        return [*home, *unenforced(self.abi)]

    def command(self, argv: Sequence[str]) -> tuple[str, ...]:
        """Return the command line that limits the files of `argv`, which must start in a scope.

        Raises `ConfigError` if this host has no boundary.
        """
        return self._command(argv, ())

    def client_command(self, argv: Sequence[str]) -> tuple[str, ...]:
        """Like `command`, with a new scope for signals and sockets."""
        return self._command(argv, self.sockets)

    def _command(self, argv: Sequence[str], sockets: Sequence[str]) -> tuple[str, ...]:
        require_boundary()
        make_scratch(self.scratch)
        variables = [f"{name}={value}" for name, value in self.env.items()]
        rules = {"write": self.write, "read": self.read, "hide": self.hide, "socket": sockets, "env": variables}
        words = (f"{key}={value}" for key, values in rules.items() for value in values)
        return (sys.executable, "-I", "-S", landlock.__file__, f"abi={self.abi}", *words, "--", *argv)

    def _is_opened(self, path: str) -> bool:
        """Return whether a rule other than that for the whole system opens a path, with all that is below it."""
        return self.may_write(path) or is_below(path, set(self.read) - {"/"})


def boundary_of(checkout: Path, paths: Paths, env: Mapping[str, str], terms: Terms) -> Boundary:
    """Return the boundary for the commands in a checkout. Blocks briefly, and may raise `ConfigError`."""
    given_read = [*map(os.path.expanduser, terms.read)]
    given_write = [*map(os.path.expanduser, terms.write)]
    write = [str(checkout), *_system_paths(), *writable_caches(env), *given_write]
    scratch = scratch_of(checkout)

    closed = _closed_folders(terms.closed, env)
    own = real((paths.config_dir, paths.state_dir, paths.run_dir))
    hidden = (*closed, *own, *known_credentials(env), *client_folders(env))

    repository = checkout.parent.parent / "repo.git"
    needed = real((repository / "objects", repository / "lfs", *installation(env)))
    settings = real((*public_files(env), *docker_settings(env)))
    found = (*needed, *settings, *readable_toolchains(env, hidden, real(write)))
    # Only the operator opens a closed place as a whole.
    readable = ("/", *(path for path in found if path not in hidden))

    sockets = (*service_sockets(env), *sockets_in(given_write), *real([paths.socket.parent]), scratch)
    variables = tool_variables(env) | docker_variables(env) | dict.fromkeys(OUTLETS, "") | {"TMUX_TMPDIR": scratch}
    narrow = Boundary(
        abi=min(terms.abi, host_abi()),
        read=readable,
        hide=hidden,
        sockets=sockets,
        env=variables,
        home=os.path.realpath(located("$HOME", env)[0]),
        scratch=scratch,
    )
    return narrow.opening(write=write, read=given_read)


def _closed_folders(closed: Sequence[str], env: Mapping[str, str]) -> tuple[str, ...]:
    folders = [*closed]
    if HOME in folders:
        folders.remove(HOME)
        folders += located("$HOME $XDG_CONFIG_HOME $XDG_DATA_HOME $XDG_STATE_HOME", env)
        folders += _account_home()
    return (*(folder for folder in real(folders) if folder != "/"),)  # in some containers, that is the home


def _account_home() -> list[str]:
    try:
        return [pwd.getpwuid(os.getuid()).pw_dir]
    except KeyError:
        return []


def _system_paths() -> list[str]:
    system = [*_SYSTEM.split(), *glob.glob("/dev/nvidia*")]
    if os.geteuid() != 0:
        system.append("/proc")  # as for Chromium
    return system


def _nearest(path: str, rules: Iterable[str]) -> int:
    """Return the length of the longest rule that covers a path."""
    return max((len(rule) for rule in rules if is_below(path, [rule])), default=0)


def checkout_of(cwd: Path, paths: Paths) -> Path | None:
    """Return the checkout of a run that `cwd` starts with, wherever a symlink in that checkout leads."""
    runs = paths.runs_dir.resolve()
    folders = (folder for folder in (*reversed(cwd.parents), cwd) if folder.parent.name == "checkouts")
    return next((folder.resolve() for folder in folders if folder.parent.parent.parent.resolve() == runs), None)
