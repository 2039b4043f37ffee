"""Notice that a home has been moved, and update what named its old folders.

Each start of the daemon records where the home is. After a move the record is replaced last, so an interrupted update
is repeated. Nothing in the old folders is changed, and a host that is still there keeps its services.
"""

import contextlib
import json
import os
import re
import secrets
from pathlib import Path

import msgspec

from fleettrio._util.files import write_atomic
from fleettrio._util.locks import lock_holder
from fleettrio.cli.common.output import note, warn
from fleettrio.config.paths import Paths
from fleettrio.config.settings import load_config, written_settings
from fleettrio.errors import ConfigError, FleetTrioError
from fleettrio.identity.private_files import read_private, write_private

_OWN_PASSWORD = re.compile(r"(/.+)/(broker/password|keys/broker\.password)")


class _Location(msgspec.Struct, frozen=True):
    """A home's folders as the environment names them, and without symlinks."""

    named: Paths
    real: Paths

    @classmethod
    def of(cls, paths: Paths) -> _Location:
        return cls(paths, Paths(*(Path(os.path.realpath(folder)) for folder in _folders(paths))))


def _folders(paths: Paths) -> tuple[Path, Path, Path]:
    return paths.config_dir, paths.state_dir, paths.run_dir


def _recorded(paths: Paths) -> _Location | None:
    try:
        named, real = json.loads(read_private(paths.location_file) or b"")
        return _Location(Paths(*map(Path, named)), Paths(*map(Path, real)))
    except ConfigError, TypeError, ValueError:
        return None


def _write_record(paths: Paths) -> None:
    # Not msgspec's JSON, which rejects paths that are not UTF-8.
    folders = [list(map(str, _folders(each))) for each in (paths, _Location.of(paths).real)]
    write_private(paths.location_file, json.dumps(folders).encode(), replace=True)


def record_location(paths: Paths) -> None:
    """Record where the home is, unless it has a record."""
    if _recorded(paths) is None:
        with contextlib.suppress(ConfigError):  # the daemon reports a full disk or an unusable folder
            _write_record(paths)


def _inferred(paths: Paths) -> _Location | None:
    """Find the old folders of a home without a record, from the password file that fleettrio put into its settings."""
    section = (written_settings(paths.config_file) or {}).get("broker")
    found = isinstance(section, dict) and _OWN_PASSWORD.fullmatch(str(section.get("password_file")))
    if not found or os.path.exists(found[0]) or not os.path.exists(paths.state_dir / found[2]):
        return None
    state = Path(found[1])
    if state.name == "state":
        return _Location.of(Paths(state.parent, state, state.parent / "run"))
    return _Location.of(Paths(paths.config_dir, state, state / "run"))


def follow_move(paths: Paths) -> None:
    """Update a stopped home that was moved or copied here. May raise `FleetTrioError`."""
    before, here = _recorded(paths) or _inferred(paths), _Location.of(paths)
    if before is None or before.real == _Location.of(before.named).real == here.real:
        return
    if lock_holder(paths.store) is not None:
        return
    from fleettrio.daemon.store.lock import hold_lock

    old, new = before.real.state_dir, here.real.state_dir
    try:
        with hold_lock(paths.store):
            _update_settings(before, paths)
            is_occupied = os.path.exists(before.real.key_file) and not os.path.samefile(old, new)
            if is_occupied and _solo_id(before.real) == _solo_id(paths):
                warn(f"this host is a copy of the one in {old}, which keeps its services and its agents' worktrees")
                note("hint: never run both; to finish a move, rename the original, then run `fleettrio restart`")
                return
            if old != new:
                _update_worktrees(old, new, paths.store)
                _restart_attempts(paths)
                if not is_occupied:
                    _replace_services(old, paths)
            _write_record(paths)
    except OSError as error:
        message = f"cannot update this home, which has moved from {old}: {error}"
        raise FleetTrioError(message, hint="correct that, then run the command again") from None
    note(f"this host has moved from {before.named.state_dir}; restart any agents that were running there")
    if load_config(os.environ).broker_section.socket and not paths.links_file.exists():
        note("hint: select this home in your login shell, then run `fleettrio connect` on the host that opens the link")


def _restart_attempts(paths: Paths) -> None:
    """Have each runner replace its agents, which can no longer reach the daemon."""
    from fleettrio.runs.host.store import RunStore, run_folders
    from fleettrio.runs.host.upkeep import excuse_attempts

    for folder in run_folders(paths.runs_dir):
        with contextlib.suppress(FleetTrioError):  # a damaged run must not keep the daemon from starting
            excuse_attempts(RunStore(folder))


def _solo_id(paths: Paths) -> str:
    """Return the id that a host keeps through renaming and key rotation, or "" if it cannot be read."""
    from fleettrio.identity.keys import read_host_key

    with contextlib.suppress(ConfigError):
        if key := read_host_key(paths):
            return key.solo
    return ""


def _update_settings(before: _Location, paths: Paths) -> None:
    from fleettrio.bridge.amq.root import Root
    from fleettrio.bridge.bot import write_wrapper

    _update_file(paths.config_file, before, paths)
    root = Root(load_config(os.environ).bridge_root)
    if root.settings_file.exists():
        _update_file(root.settings_file, before, paths)
        write_wrapper(root)


def _update_file(file: Path, before: _Location, paths: Paths) -> None:
    """Point each path in a settings file at this home, unless it names a file or folder that has stayed behind."""
    from fleettrio.config.editing import edit_toml
    from fleettrio.deploy.backup.contents import strings_in

    moves = [move for old in (before.named, before.real) for move in zip(_folders(old), _folders(paths), strict=True)]
    with edit_toml(file) as document:
        for _, table, index in strings_in(document):
            if not table[index].startswith(("/", "~/")):
                continue
            path = Path(os.path.expanduser(table[index]))
            if any(old in new.parents and path.is_relative_to(new) for old, new in moves):
                continue  # the home is now inside its old folder, and this path has been updated
            # Reversed, so that the innermost folder comes first.
            targets = [new / path.relative_to(old) for old, new in reversed(moves) if path.is_relative_to(old)]
            is_behind = os.path.isfile(path) or os.path.isdir(path)
            target = next(filter(os.path.lexists, targets), path if is_behind or not targets else targets[0])
            if target != path:
                table[index] = str(target)


def _update_worktrees(old: Path, new: Path, store: Path) -> None:
    """Link each agent's worktree and its repository again, without running git in it, and update the store."""
    import sqlite3

    from fleettrio.daemon.git.unsaved import read_link
    from fleettrio.daemon.store.errors import store_error

    trees = {old / "worktrees" / tree.name: tree for tree in new.glob("worktrees/*") if not tree.is_symlink()}
    for former, tree in trees.items():
        record, link = new / "worktrees-git" / tree.name, tree / ".git"
        git_dir = read_link(record) if record.exists() else read_link(link, "gitdir: ")
        if git_dir and git_dir.is_relative_to(old / "projects"):
            git_dir = new / git_dir.relative_to(old)
        if git_dir and link.is_file() and read_link(git_dir / "gitdir") in (former / ".git", link):
            _replace(link, f"gitdir: {git_dir}\n")
            _replace(git_dir / "gitdir", f"{link}\n")
            if record.exists():
                _replace(record, str(git_dir))
    if trees and store.exists():
        moves = [(str(former), str(tree)) for former, tree in trees.items()]
        try:
            with contextlib.closing(sqlite3.connect(store)) as connection, connection:
                connection.executemany("UPDATE spawn SET tree = ?2 WHERE tree = ?1", moves)
                connection.executemany("UPDATE spawn SET cwd = replace(cwd, ?1, ?2) WHERE instr(cwd, ?1) = 1", moves)
                connection.executemany("UPDATE entity SET cwd = replace(cwd, ?1, ?2) WHERE instr(cwd, ?1) = 1", moves)
        except sqlite3.Error as error:
            raise store_error(error, f"updating the worktrees' paths in {store}") from error


def _replace(file: Path, text: str) -> None:
    write_atomic(file, os.fsencode(text), file.with_name(f".{secrets.token_hex(8)}"), replace=True)


def _replace_services(old: Path, paths: Paths) -> None:
    """Install this home's services in the place of those that start the old one."""
    from fleettrio.deploy.services.catalogue import describe_service, platform_manager

    manager = platform_manager(paths, os.environ)
    former = manager.for_state_folder(old)
    roles = former.installed()
    if problem := roles and manager.problem():
        warn(f"this host no longer starts at boot, because its services cannot be replaced: {problem}")
        note("hint: run `fleettrio service install` from your own login")
    for role in roles:
        if not problem:
            former.stop(role)
            manager.install(describe_service(role, paths, os.environ))
            note(f"replaced {former.name(role)} with {manager.name(role)}")
        former.remove(role)
    if "courier" in roles and not problem:  # `up` starts only the others
        manager.start("courier")
