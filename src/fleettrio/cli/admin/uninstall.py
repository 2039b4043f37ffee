"""`fleettrio uninstall`: undo all setups, stop the daemon and optionally delete its data."""

import contextlib
import os
import shlex
import sys
from pathlib import Path

import click
import trio

from fleettrio._util.files import list_messages, list_names
from fleettrio.bridge.amq.root import Root
from fleettrio.cli.admin.leftovers import find_programs, print_installation
from fleettrio.cli.admin.lifecycle import keep_down, stop_daemon, stop_managed_broker
from fleettrio.cli.admin.service import remove_services
from fleettrio.cli.admin.setup import confirm, display_path, undo_setup
from fleettrio.cli.common.display import one_line
from fleettrio.cli.common.operator import require_operator
from fleettrio.cli.common.output import echo, note
from fleettrio.config.paths import Paths, resolve_paths
from fleettrio.config.settings import load_config
from fleettrio.daemon.store.rollback import counter_path
from fleettrio.daemon.store.snapshot import pending_work
from fleettrio.deploy.broker.settings import files_of
from fleettrio.deploy.services.catalogue import log_file
from fleettrio.errors import FAILED, ConfigError, FleetTrioError, StoreError
from fleettrio.identity.host import load_fleet
from fleettrio.identity.keys import read_host_key
from fleettrio.integrations import reply_spool
from fleettrio.integrations.setup.changes import Setup, harnesses_with_setup
from fleettrio.integrations.setup.undo_log import UndoLog
from fleettrio.runs.git.worktree_files import delete
from fleettrio.runs.host.store import RunStore, run_folders, stored_runs
from fleettrio.runs.host.upkeep import describe, end_agents, leave_behind, unsaved_work
from fleettrio.ssh.links import read_links
from fleettrio.ssh.shell import Login


@click.command(
    epilog="\b\nExamples:\n  fleettrio uninstall\n  fleettrio uninstall --purge\n"
    "  fleettrio uninstall --purge --end-programs --yes"
)
@click.option(
    "--purge",
    is_flag=True,
    help="Also delete keys, messages, settings and logs, after showing what would be lost.",
)
@click.option("--end-programs", is_flag=True, help="Also end the agents' programs that fleettrio started.")
@click.option("--yes", "-y", is_flag=True, help="Do not prompt for confirmation.")
def uninstall(purge: bool, end_programs: bool, yes: bool) -> int:
    """Undo all harness setups, stop the daemon and remove its services.

    Also stops the managed broker and closes the ssh logins. Lists the files that remain and the steps that are left,
    such as the command that removes the package.

    Agents keep running. With --purge, you are asked whether to end those that fleettrio started, in the background or
    on its tmux server. --yes alone leaves them running. Your own programs, and agents in herdr, are never ended.

    The agents of runs are always ended. --purge cancels unfinished runs, and keeps results that were not fetched.
    """
    paths = resolve_paths(os.environ)
    require_operator(paths)
    if purge:
        _warn_of_data_loss(paths)
        _warn_of_bridge(paths)
    _warn_of_runs(paths)
    confirm("Undo all harness setups and stop the daemon?", yes=yes)
    problems = sum(not _try_undo(harness, paths) for harness in harnesses_with_setup())
    echo(stop_daemon() or "the daemon is not running")
    keep_down(paths)
    _close_logins(paths)
    if stop_managed_broker(paths):
        echo("the broker has stopped")
    remove_services(paths)
    end_agents(paths.runs_dir)
    if problems:
        note("nothing else was removed, because the setup records are needed to try again")
        return FAILED
    if doomed := _owned_paths(paths) if purge else []:
        echo(f"will delete: {', '.join(display_path(path) for path in doomed)}", indent="  ")
        confirm("Delete these permanently?", yes=yes)
    if purge or end_programs:  # before the purge, which deletes their records
        _offer_to_end(paths, ends=end_programs, may_ask=not yes)
    steps = _fleet_steps(paths) if purge else []
    if purge:
        _purge(paths)
    if doomed:
        echo("deleted")
    _print_remaining(paths)
    if purge:
        _leave_runs(paths)
    for step in steps:
        print(step)
    print_installation(Path(sys.prefix))
    return 0


def _offer_to_end(paths: Paths, *, ends: bool, may_ask: bool) -> None:
    """End the programs that fleettrio started if the operator agrees, and say how to end whatever still runs."""
    programs = trio.run(find_programs, paths)
    if names := programs.names:
        echo(f"fleettrio started these programs, which are still running: {', '.join(names)}", indent="  ")
        if ends or (may_ask and click.confirm("End them? They lose any work in progress.")):
            trio.run(programs.end)
            echo("ended them")
            programs = trio.run(find_programs, paths)
    programs.print_commands()


def _fleet_steps(paths: Paths) -> list[str]:
    """Return the lines that say what is left to do on other hosts."""
    try:
        key, fleet = read_host_key(paths), load_fleet(paths)
    except ConfigError:
        return ["if this host was in a fleet, its owner must run `fleettrio host remove HOST`"]
    if key is None or fleet is None:
        return []
    if not paths.owner_key_file.exists():
        heading = "the fleet trusts this host until you run this on its owner's host:"
        return [heading, f"  fleettrio host remove {key.host}"] if fleet.trusts(key.host) else []
    others = [host for host in fleet.hosts if host != key.host and fleet.trusts(host)]
    heading = f"the fleet has lost its owner; to remove fleettrio from {', '.join(others)}, run there:"
    return [heading, "  fleettrio uninstall --purge"] if others else []


def _close_logins(paths: Paths) -> None:
    """End the shared ssh logins, which outlast the daemon, and name the machines on which fleettrio remains."""
    try:
        links = read_links(paths)
    except ConfigError as problem:
        note(f"any open ssh logins end in a few minutes, because {problem}")
        return
    for link in links.values():
        Login(paths, link.ssh).close()
    if links:
        echo(
            f"closed the ssh links; fleettrio keeps running on {', '.join(links)} until you uninstall it there",
            indent="  ",
        )


def _warn_of_data_loss(paths: Paths) -> None:
    try:
        contents = pending_work(paths.store)
    except StoreError as problem:
        note(f"cannot read the store to list what would be lost: {problem}")
        return
    if contents.agents:
        echo(f"running agents that would become unreachable: {', '.join(contents.agents)}", indent="  ")
    for name, count in contents.queued:
        queued = "1 queued message" if count == 1 else f"{count} queued messages"
        echo(f"{queued} for {name or 'you'} would be lost", indent="  ")
    if contents.unsent:
        echo(f"unsent or scheduled messages that would be lost: {contents.unsent}", indent="  ")
    if paths.owner_key_file.exists():
        echo("the fleet's owner key would be lost; without it, hosts cannot be added or revoked", indent="  ")
    if files_of(paths).folder.exists():
        echo("the managed broker would be lost, with its logins and the messages queued for other hosts", indent="  ")


def _warn_of_runs(paths: Paths) -> None:
    for run in stored_runs(paths.runs_dir):
        if unsaved := unsaved_work(paths.runs_dir / run.id):
            echo(f"{one_line(describe(run), 300)}; it will be kept, because {unsaved}", indent="  ")
        elif not run.is_disposable:
            fate = "they will be kept" if run.is_over else "its agents will be ended, and its work kept"
            echo(f"{one_line(describe(run), 300)}; {fate}", indent="  ")


def _leave_runs(paths: Paths) -> None:
    """Say how to get at the work of the runs that a purge has kept."""
    for folder in run_folders(paths.runs_dir):
        store = RunStore(folder)
        try:
            leave_behind(store)
            echo(f"{one_line(describe(store.run()), 300)}; to get its work, run in that project:", indent="  ")
        except (OSError, FleetTrioError) as problem:
            note(f"the work in {display_path(folder)} has no branch names: {problem}")
            continue
        refspecs = (f"{refs}:{refs}" for refs in ("refs/heads/run/*", "refs/fleettrio/runs/*"))
        print(f"  git fetch {shlex.join([str(folder / 'repo.git'), *refspecs])}")
        if any(folder.glob("checkouts/*")):
            echo(f"  work in progress is in {display_path(folder / 'checkouts')}", indent="  ")


def _warn_of_bridge(paths: Paths) -> None:
    root = Root(paths.default_bridge_root)
    with contextlib.suppress(OSError, ConfigError):
        if unsent := sum(len(list_messages(root.outbox(handle) / "new")) for handle in list_names(root.outboxes)):
            echo(f"unsent bridge messages that would be lost: {unsent}", indent="  ")
        if root.alive.exists():
            echo("`fleettrio-bridge run` seems to be running; stop it first", indent="  ")
        if (configured := load_config().bridge_root) != root.path:  # AMQ may share it
            echo(f"the bridge's key and messages in {display_path(configured)} will be kept", indent="  ")


def _try_undo(harness: str, paths: Paths) -> bool:
    try:
        setup = Setup(harness, os.environ, UndoLog(paths))
        undo_setup(setup, setup.plan_undo())
    except ConfigError as problem:
        for line in problem.problems:
            note(f"{harness}: {line}")
        if problem.hint:
            note(f"hint: {problem.hint}")
        return False
    return True


def _owned_paths(paths: Paths) -> list[Path]:
    """Return the existing files and directories that belong to fleettrio, ignoring anything else next to them."""
    store, state = paths.store, paths.state_dir
    fetched_runs = (paths.runs_dir / run.id for run in stored_runs(paths.runs_dir) if run.is_disposable)
    candidates = [
        paths.config_file,
        paths.keys_dir,
        *sorted(state.glob(f"{store.name}*")),
        counter_path(store),
        paths.lock,
        *sorted(state.glob(f"{paths.log_file.name}*")),
        log_file(paths, "courier"),
        files_of(paths).folder,
        paths.fleet_file,
        paths.of_coordinator.fleet_file,
        paths.default_bridge_root,
        paths.files_dir,
        paths.packs_dir,
        paths.check_queue_dir,
        *(folder for folder in fetched_runs if not unsaved_work(folder)),
        *paths.runs_dir.glob(".*"),
        paths.ssh_dir,
        paths.down_marker,
        state / "setup",
        state / "output",
        state / "streams",
        state / "environments",
        state / "launches",
        state / "providers",
        state / "batches",
        state / reply_spool.FOLDER,
        paths.run_dir,
    ]
    return list(dict.fromkeys(path for path in candidates if os.path.lexists(path)))


def _purge(paths: Paths) -> None:
    for path in _owned_paths(paths):
        delete(path)
    work = (paths.state_dir / "worktrees", paths.state_dir / "worktrees-git", paths.projects_dir, paths.runs_dir)
    for folder in dict.fromkeys((*work, paths.state_dir, paths.config_dir)):
        if folder.is_dir() and not any(folder.iterdir()):
            folder.rmdir()


def _print_remaining(paths: Paths) -> None:
    folders = dict.fromkeys((paths.config_dir, paths.state_dir))
    remaining = [path for path in folders if path.is_dir() and any(path.iterdir())]
    for path in remaining:
        if path.parent not in remaining:
            echo(f"kept: {display_path(path)}", indent="  ")
    work = (paths.state_dir / "worktrees", paths.projects_dir, paths.runs_dir)
    if _owned_paths(paths):
        echo("  to delete keys, messages, settings and logs, run `fleettrio uninstall --purge`", indent="  ")
    elif worktrees := [path for folder in work for path in sorted(folder.glob("*"))]:
        for worktree in worktrees:
            echo(f"kept: {display_path(worktree)}", indent="  ")
        echo("  agents may have left work there; review each, then use `git worktree remove` or delete it", indent="  ")
    elif remaining:
        echo("  contains unrelated files; review them, then run:", indent="  ")
        echo(f"  rm -r {shlex.quote(str(remaining[0]))}", indent="  ")
