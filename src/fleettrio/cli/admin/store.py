"""`backup` and `restore`, and the repair that `doctor --fix store` runs."""

import contextlib
import os
import pathlib
import shutil
import stat
from typing import BinaryIO

import click

from fleettrio._util.files import exists, flush_to_disk, is_file
from fleettrio._util.locks import lock_holder
from fleettrio._util.wallclock import WallClock
from fleettrio.cli.admin.lifecycle import keep_down
from fleettrio.cli.common.connect import try_connect
from fleettrio.cli.common.display import one_line
from fleettrio.cli.common.operator import require_operator
from fleettrio.cli.common.output import echo, warn
from fleettrio.cli.common.pipes import input_pipe, output_pipe
from fleettrio.config.paths import Paths, resolve_paths
from fleettrio.daemon.store import backup as backups
from fleettrio.daemon.store.health import StoreHealth
from fleettrio.daemon.store.integrity import check_store
from fleettrio.daemon.store.repair import repair
from fleettrio.daemon.store.snapshot import pending_work
from fleettrio.deploy.backup.contents import decode_contents
from fleettrio.deploy.backup.restoring import Restorer
from fleettrio.deploy.backup.runs import restore_runs, save_runs
from fleettrio.deploy.backup.saving import Collector
from fleettrio.deploy.broker.admin import find_broker
from fleettrio.deploy.broker.settings import files_of
from fleettrio.errors import ConfigError, FleetTrioError, StoreError
from fleettrio.identity.host import load_fleet
from fleettrio.identity.keys import HostKeyFile, read_host_key
from fleettrio.ids import short_id
from fleettrio.runs.host.store import run_folders
from fleettrio.runs.host.upkeep import end_agents

_IN_DOUBT = "older messages to agents may have been delivered already, so they end as unconfirmed instead"
_HELD = (
    "scheduled messages and messages to pull agents may have been cancelled, so they are held; "
    "once the daemon runs, cancel any that you do not want, then run `fleettrio resume @{host}`"
)


@click.command(
    epilog="\b\nExamples:\n"
    "  fleettrio backup ~/backups/fleettrio-$(date +%F).db\n"
    "  fleettrio backup - | gpg --symmetric > desk.db.gpg"
)
@click.argument("file", type=click.Path(dir_okay=False, readable=False, allow_dash=True))
@click.option("--force", is_flag=True, help="Overwrite FILE if it exists.")
@click.option(
    "--store-only", is_flag=True, help="Leave out the keys, settings and runs. Such a file cannot rebuild the host."
)
def backup(file: str, force: bool, store_only: bool) -> int:
    """Save this host's keys, settings, store and runs to FILE.

    The daemon can keep running. `fleettrio restore` rebuilds the host from FILE on any machine, including its managed
    broker. Attached files are left out. FILE is not encrypted, and anyone who can read it can act as this host, so
    keep it private. If FILE is -, the backup goes to standard output and all messages go to standard error.

    Without a terminal, as from cron or a timer, set FLEETTRIO_TOKEN to the contents of operator.token in the folder
    that `fleettrio config path keys` prints.
    """
    with output_pipe(file, is_binary=True) as pipe:
        _back_up(pipe or pathlib.Path(file), force=force, store_only=store_only)
    return 0


def _back_up(file: pathlib.Path | BinaryIO, *, force: bool, store_only: bool) -> None:
    paths, key = _host_to_back_up()
    collected = None if store_only else Collector(paths)
    files = collected.contents.encode() if collected else b""
    pieces = save_runs(paths.runs_dir, collected.warnings) if collected else ()
    if isinstance(file, pathlib.Path):
        target = _checked_target(paths, file, collected, force=force)
        backups.back_up(paths.store, target, key.host, files, pieces)
        found = target.stat()
        place, size = str(target), found.st_size
    else:
        with backups.open_unnamed_backup(paths.store, key.host, files, pieces) as source:
            _write_stream(source, file)
            place, size = file.name if isinstance(file.name, str) else "standard output", source.tell()
        found = os.fstat(file.fileno())
    what = "the keys, settings and store" if collected else "the store"
    echo(f"backed up {what} of {key.host} to {place} ({size / 2**20:.1f} MiB)")
    is_regular = stat.S_ISREG(found.st_mode)
    if collected:
        _describe_contents(paths, key.host, collected, is_regular=is_regular)
    if is_regular and found.st_mode & 0o077:
        warn(f"other users can access {place}, because it could not be given mode 0600")


def _host_to_back_up() -> tuple[Paths, HostKeyFile]:
    try:
        paths, key = _this_host()
    except ConfigError as error:
        if _is_unidentified():
            hint = (
                "use the operator's terminal; for cron or a timer, set FLEETTRIO_TOKEN to the contents of "
                f"{resolve_paths(os.environ).token_file}"
            )
            raise ConfigError(error.problems, hint=hint) from None
        raise
    if not exists(paths.store):
        raise FleetTrioError(f"there is no store at {paths.store}", hint="the first `fleettrio up` creates it")
    return paths, key


def _checked_target(paths: Paths, file: pathlib.Path, collected: Collector | None, *, force: bool) -> pathlib.Path:
    target = file.resolve()
    if _is_reserved(paths, target) or (collected and target in collected.sources):
        raise FleetTrioError(f"{file} is reserved for this host's own files", hint="choose another folder or name")
    if target.exists() and not (force and target.is_file()):
        raise FleetTrioError(f"{file} exists", hint="choose another name, or overwrite a regular file with --force")
    return target


def _describe_contents(paths: Paths, host: str, collected: Collector, *, is_regular: bool) -> None:
    power = f"act as {host}" + (" and change the fleet" if paths.owner_key_file.exists() else "")
    mode = " (mode 0600)" if is_regular else ""
    echo(f"  keep it private{mode}: it is not encrypted, and a reader can {power}", indent="  ")
    echo("  attached files are not included")
    if run_folders(paths.runs_dir):
        echo("  runs are included, without the work in progress in their checkouts")
    for warning in collected.warnings:
        warn(warning)


def _is_unidentified() -> bool:
    """Return whether a running daemon finds neither a terminal, a token nor any sign of an agent in the caller."""
    if (client := try_connect(warns=False)) is None:
        return False
    with client:
        return client.welcome.is_nobody


def _write_stream(source: BinaryIO, stream: BinaryIO) -> None:
    """Copy a backup to a stream. If the shell has redirected that to a file, make the file private and durable."""
    if is_regular := stat.S_ISREG(os.fstat(stream.fileno()).st_mode):
        with contextlib.suppress(OSError):  # the caller warns about the mode
            os.fchmod(stream.fileno(), 0o600)
    shutil.copyfileobj(source, stream)
    stream.flush()
    if is_regular:
        flush_to_disk(stream.fileno())


def _is_reserved(paths: Paths, target: pathlib.Path) -> bool:
    own = (paths.config_file, paths.fleet_file, paths.of_coordinator.fleet_file, paths.keys_dir, files_of(paths).folder)
    is_store = target.parent == paths.store.parent.resolve() and target.name.startswith(paths.store.name)
    return is_store or any(target.is_relative_to(path.resolve()) for path in (*own, paths.ssh_dir, paths.runs_dir))


@click.command(
    epilog="\b\nExamples:\n"
    "  fleettrio down && fleettrio restore backup.db && fleettrio up\n"
    "  gpg --decrypt desk.db.gpg | fleettrio restore -"
)
@click.argument("file", type=click.Path(dir_okay=False, allow_dash=True))
def restore(file: str) -> int:
    """Rebuild this host, or replace its store, from a backup.

    Stop the daemon first. An empty home gets the backup's keys, settings and store. A home that is in use keeps its
    settings and any newer keys, and its present store is kept under another name. Messages that were sent before the
    restore may have been delivered already, so they are never injected: they end as unconfirmed. Scheduled messages
    and messages to pull agents may have been cancelled, so they are held until `fleettrio resume HOST`. To downgrade,
    restore the copy store.db.vN and then install the older release. If FILE is -, the backup is read from standard
    input.

    Runs that the home lacks are added. The agents of its own runs are ended, and their tasks start again.
    """
    with input_pipe(file) as pipe:
        paths = resolve_paths(os.environ)
        require_operator(paths)
        if not (pipe or is_file(pathlib.Path(file))):
            raise FleetTrioError(f"there is no file {file}", hint="name a file that `fleettrio backup` wrote")
        _require_stopped(paths)
        if pipe:
            name = pathlib.Path("/dev/stdin" if file == "-" else file)
            with backups.spooled(pipe, paths.store, name) as source:
                _restore(paths, source, name)
        else:
            source = pathlib.Path(file).resolve()
            _restore(paths, source, source)
    return 0


def _restore(paths: Paths, source: pathlib.Path, name: pathlib.Path) -> None:
    """Restore the file `source`, which the user knows as `name`."""

    def prepare() -> None:
        end_agents(paths.runs_dir)  # an older store does not know them, so they would write into later attempts
        keep_down(paths)  # the output may ask for steps before the start

    if files := backups.read_files(source, name):
        restorer = Restorer(paths, decode_contents(files, name), name, backups.stored_host(paths.store))
        runs: list[str] = []

        def write() -> None:
            runs.extend(restore_runs(paths.runs_dir, backups.read_pieces(source, name)))
            restorer.write()
            prepare()

        kept = backups.restore(paths.store, source, restorer.key.host, restorer.key.solo, write, name=name)
        _print_files(paths, restorer, name)
        for line in runs:
            echo(f"  {one_line(line, 500)}", indent="  ")
    elif key := read_host_key(paths):
        kept = backups.restore(paths.store, source, key.host, key.solo, prepare, name=name)
        echo(f"restored the store of {key.host} from {name}")
    else:
        raise FleetTrioError(
            f"{name} holds only a store, and there is no host key in {paths.keys_dir}",
            hint="first restore a backup that has the keys, or copy back the host's keys folder, settings and fleet "
            "file; `fleettrio config path` shows where they belong",
        )
    _print_outcome(paths, kept, is_in_doubt=True)


def _print_files(paths: Paths, restorer: Restorer, source: pathlib.Path) -> None:
    """Report the restored keys and settings, and what a rebuilt owner must check."""
    host, details = restorer.key.host, []
    if restorer.is_rebuild:
        echo(f"rebuilt host {host} from {source}")
        details.append(f"the machine that was {host} must not run fleettrio again")
    else:
        echo(f"restored the store of {host} from {source}")
        details += [f"also restored {path}" for path in restorer.restored]
    details += [f"kept {path}, which differs from the backup's" for path in restorer.differing]
    if restorer.replaced_folder.exists():
        details.append(f"the files that were replaced are now in {restorer.replaced_folder}")
    if restorer.is_rebuild and paths.owner_key_file.exists() and (fleet := load_fleet(paths)):
        if (broker := find_broker(paths)) and broker.is_advertised:
            details.append(f"other hosts must be able to reach this machine as {broker.public_uri}")
        if members := ", ".join(sorted(filter(fleet.trusts, fleet.hosts.keys() - {host}))):
            details.append(
                f"the backup trusts {members}. If you have removed one since, import a member's fleet file before you "
                "start (`fleettrio host export`, `fleettrio host import`), or run `fleettrio host revoke HOST`"
            )
        details.append("a host that joined after the backup needs `fleettrio invite HOST` again")
    for detail in details:
        echo(f"  {detail}", indent="  ")


def fix_store() -> int:
    """Repair the store if it is damaged, and close its incidents."""
    paths, key = _this_host()
    try:
        check_store(paths.store)
    except StoreError as error:
        if error.reason != "corrupt":
            raise
        _require_stopped(paths)
        repaired = repair(paths.store, key.host, WallClock().wall())
        echo("rebuilt the store from its readable rows; messages without a body will fail")
        _print_outcome(paths, repaired.damaged_file, is_in_doubt=repaired.lost_state)
    else:
        StoreHealth(paths.store).clear()
        echo("the store is intact, and its earlier problems are no longer reported")
    return 0


def _this_host() -> tuple[Paths, HostKeyFile]:
    """Return the paths and the host key, after checking that the caller is the operator."""
    paths = resolve_paths(os.environ)
    require_operator(paths)
    key = read_host_key(paths)
    if key is None:
        hint = "for a new host, run `fleettrio up`; to rebuild one, run `fleettrio restore FILE`"
        raise FleetTrioError(f"there is no host key in {paths.keys_dir}", hint=hint)
    return paths, key


def _require_stopped(paths: Paths) -> None:
    if lock_holder(paths.store) is not None:
        raise StoreError("the daemon is using the store", reason="locked", hint="run `fleettrio down` first")


def _print_outcome(paths: Paths, previous: pathlib.Path | None, *, is_in_doubt: bool) -> None:
    with contextlib.suppress(StoreError):  # an old backup has to be migrated first
        work = pending_work(paths.store)
        echo(f"  agents: {len(work.agents)}; queued messages: {sum(count for _, count in work.queued)}")
        if ids := [short_id(msg_id) for msg_id, at in work.scheduled if is_in_doubt and at > WallClock().wall()]:
            echo(f"  scheduled messages: {' '.join(ids)}", indent="  ")
    if previous:
        echo(f"  the previous store is now {previous}", indent="  ")
    if is_in_doubt:
        echo(f"  {_IN_DOUBT}", indent="  ")
        key = read_host_key(paths)
        assert key is not None  # no store is restored or repaired without one
        echo(f"  {_HELD.format(host=key.host)}", indent="  ")
    echo("next: fleettrio up")
