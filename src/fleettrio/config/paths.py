"""Locations of the daemon's files: under `FLEETTRIO_HOME` if it is set, otherwise in the platform's usual folders."""

import contextlib
import os
import shlex
import stat
import zlib
from collections.abc import Mapping
from pathlib import Path

import msgspec

from fleettrio._util.environment import COMMAND_PREFIX
from fleettrio._util.files import make_folder
from fleettrio._util.locations import LINKS_FILE, SOCKET_NAME, SOCKET_VARIABLE, home_folders, socket_path
from fleettrio.errors import ConfigError


class Paths(msgspec.Struct, frozen=True):
    """The paths of one home: the configuration, state and socket of a single daemon."""

    config_dir: Path
    state_dir: Path
    run_dir: Path

    @property
    def command_mark(self) -> str:
        """The variable of this home's runners, set-up and checks. They may be the operator only of other homes."""
        return f"{COMMAND_PREFIX}{zlib.crc32(os.fsencode(os.path.realpath(self.state_dir))):08x}"

    @property
    def config_file(self) -> Path:
        return self.config_dir / "fleettrio.toml"

    @property
    def harness_dir(self) -> Path:
        """The folder of the user's harness definitions, which override built-in ones of the same name."""
        return self.config_dir / "harness"

    @property
    def socket(self) -> Path:
        return self.run_dir / SOCKET_NAME

    @property
    def token_socket(self) -> Path:
        """The socket for containers and other machines. Its folder holds nothing else, so that it can be mounted."""
        return self.run_dir / "shared" / "token.sock"

    @property
    def lock(self) -> Path:
        return self.state_dir / "daemon.lock"

    @property
    def store(self) -> Path:
        return self.state_dir / "store.db"

    @property
    def files_dir(self) -> Path:
        """The folder of the attachments that this host has sent and received."""
        return self.state_dir / "files"

    @property
    def runs_dir(self) -> Path:
        """One folder for each run, with its tasks, repository and checkouts."""
        return self.state_dir / "runs"

    @property
    def check_queue_dir(self) -> Path:
        """The set-ups and checks of runs that have their turn, or wait for it."""
        return self.state_dir / "check-queue"

    @property
    def projects_dir(self) -> Path:
        """The folder of the repositories that this host keeps for `spawn --from-here`."""
        return self.state_dir / "projects"

    @property
    def packs_dir(self) -> Path:
        """The folder of the commits that are on their way to or from those repositories."""
        return self.state_dir / "packs"

    @property
    def log_file(self) -> Path:
        return self.state_dir / "daemon.log"

    @property
    def courier_log_file(self) -> Path:
        return self.state_dir / "courier.log"

    @property
    def default_bridge_root(self) -> Path:
        return self.state_dir / "amq"

    @property
    def ssh_dir(self) -> Path:
        """The saved links and their shared logins. It is not in the run folder, which sandboxes can see."""
        return self.state_dir / "ssh"

    @property
    def links_file(self) -> Path:
        return self.state_dir / LINKS_FILE

    @property
    def broker_socket(self) -> Path:
        """Where a link offers the broker to this host."""
        return self.run_dir / "broker.sock"

    @property
    def down_marker(self) -> Path:
        """Exists from `fleettrio down` until the daemon starts again, so that no link starts it."""
        return self.state_dir / "down"

    @property
    def keys_dir(self) -> Path:
        return self.state_dir / "keys"

    @property
    def key_file(self) -> Path:
        return self.keys_dir / "host.json"

    @property
    def owner_key_file(self) -> Path:
        return self.keys_dir / "owner.json"

    @property
    def token_file(self) -> Path:
        """The operator token. Anyone who can read it can act as this host's operator."""
        return self.keys_dir / "operator.token"

    @property
    def location_file(self) -> Path:
        """Where the home was when its daemon last started. A backup leaves out hidden files."""
        return self.keys_dir / ".location"

    @property
    def owner_pin_file(self) -> Path:
        return self.keys_dir / "owner.pin"

    @property
    def fleet_file(self) -> Path:
        return self.state_dir / "fleet.cbor"

    @property
    def of_coordinator(self) -> Paths:
        """These paths, but with the coordinator's fleet file and owner pin in place of the fleet's."""
        return _CoordinatorPaths(self.config_dir, self.state_dir, self.run_dir)


class _CoordinatorPaths(Paths, frozen=True):
    @property
    def owner_pin_file(self) -> Path:
        return self.keys_dir / "coordinator-owner.pin"

    @property
    def fleet_file(self) -> Path:
        return self.state_dir / "coordinator-fleet.cbor"


def resolve_paths(env: Mapping[str, str]) -> Paths:
    """Return the paths under `FLEETTRIO_HOME`, or the platform's defaults. Raise `ConfigError` if they are relative."""
    try:
        return Paths(*map(Path, home_folders(env)))
    except OSError as error:
        hint = "set FLEETTRIO_HOME to an absolute path"
        if (home := env.get("FLEETTRIO_HOME", "")) and not home.startswith("~"):
            with contextlib.suppress(OSError):  # the working directory may have been deleted
                hint = f"export FLEETTRIO_HOME={shlex.quote(os.path.abspath(home))}"
        raise ConfigError([str(error.strerror)], hint=hint) from None


def resolve_socket(env: Mapping[str, str]) -> Path:
    """Return the socket for a client: `FLEETTRIO_SOCKET`, or else its home's. Raise `ConfigError` if it is relative."""
    if not env.get(SOCKET_VARIABLE):
        return resolve_paths(env).socket
    try:
        return Path(socket_path(env))
    except OSError as error:
        raise ConfigError([str(error.strerror)], hint=f"set {SOCKET_VARIABLE} to an absolute path") from None


def make_run_dir(paths: Paths) -> None:
    """Create the socket's folder (0700). Raise `ConfigError` if that fails, or it is a symlink or another user's."""
    folder = paths.run_dir
    problem = ""
    try:
        make_folder(folder)
        found = folder.lstat()
    except OSError as error:
        problem = f"cannot create the socket folder {folder}: {error.strerror}"
    else:
        if stat.S_ISLNK(found.st_mode):
            problem = f"the socket folder {folder} is a symlink"
        elif found.st_uid != os.geteuid():
            problem = f"the socket folder {folder} belongs to another user"
    if problem:
        raise ConfigError([problem], hint="move it away, or set FLEETTRIO_HOME to a folder of your own")


def filesystem_of(path: Path) -> str:
    """Return the type of the filesystem that contains `path`, or "" if it cannot be determined."""
    import psutil  # not at start-up: most commands never need it

    try:
        mounts = psutil.disk_partitions(all=True)
    except OSError:
        return ""
    target = Path(os.path.realpath(path))
    # Reversed, because a later mount on the same directory hides an earlier one.
    above = [mount for mount in reversed(mounts) if target.is_relative_to(mount.mountpoint)]
    return max(above, key=lambda mount: len(mount.mountpoint)).fstype if above else ""
