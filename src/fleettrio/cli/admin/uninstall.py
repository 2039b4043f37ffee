"""`fleettrio uninstall`: undo all setups, stop the daemon and optionally delete its data."""

from __future__ import annotations

import os
import shlex
import shutil
from pathlib import Path

import click

from fleettrio.cli.admin.daemon import end_daemon
from fleettrio.cli.admin.setup import ask, short, take_back
from fleettrio.cli.common.operator import require_person
from fleettrio.cli.common.output import note, say
from fleettrio.config.paths import Paths, resolve_paths
from fleettrio.errors import FAILED, ConfigError, StoreError
from fleettrio.integrations.setup.changes import Setup
from fleettrio.integrations.setup.plans import HARNESSES
from fleettrio.integrations.setup.undo_log import Records
from fleettrio.store.snapshot import holdings_of

__all__ = ("uninstall",)


@click.command(epilog="\b\nExamples:\n  fleettrio uninstall\n  fleettrio uninstall --purge")
@click.option(
    "--purge",
    is_flag=True,
    help="Also delete keys, messages, settings and logs, after showing what would be lost.",
)
@click.option("--yes", "-y", is_flag=True, help="Do not prompt for confirmation.")
def uninstall(purge: bool, yes: bool) -> int:
    """Undo all harness setups and stop the daemon.

    Lists the files that remain. Running agents are not stopped. To remove the package itself, use the tool that
    installed it.
    """
    paths = resolve_paths(os.environ)
    require_person(paths)
    if purge:
        _warn_of_data_loss(paths)
    ask("Undo all harness setups and stop the daemon?", yes=yes)
    problems = sum(not _try_undo(harness, paths) for harness in HARNESSES)
    say(end_daemon() or "the daemon is not running")
    if problems:
        note("nothing else was removed, because the setup records are needed to try again")
        return FAILED
    if purge:
        if remaining := _owned_paths(paths):
            say(f"will delete: {', '.join(short(path) for path in remaining)}", indent="  ")
            ask("Delete these permanently?", yes=yes)
        _purge(paths)
        if remaining:
            say("deleted")
    _print_remaining(paths)
    return 0


def _warn_of_data_loss(paths: Paths) -> None:
    try:
        contents = holdings_of(paths.store)
    except StoreError as problem:
        note(f"cannot read the store to list what would be lost: {problem}")
        return
    if contents.agents:
        say(f"running agents that would become unreachable: {', '.join(contents.agents)}", indent="  ")
    for name, count in contents.waiting:
        queued = "1 queued message" if count == 1 else f"{count} queued messages"
        say(f"{queued} for {name or 'you'} would be lost", indent="  ")
    if contents.later:
        say(f"scheduled messages that would be lost: {contents.later}", indent="  ")
    if paths.owner_key_file.exists():
        say("the fleet's owner key would be lost; without it, hosts cannot be added or revoked", indent="  ")


def _try_undo(harness: str, paths: Paths) -> bool:
    try:
        setup = Setup(harness, os.environ, Records(paths))
        take_back(setup, setup.to_undo())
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
    candidates = [
        paths.config_file,
        paths.keys_dir,
        *sorted(state.glob(f"{store.name}*")),
        paths.lock,
        *sorted(state.glob(f"{paths.log_file.name}*")),
        paths.fleet_file,
        paths.of_coordinator.fleet_file,
        state / "setup",
        state / "output",
        paths.run_dir,
    ]
    return list(dict.fromkeys(path for path in candidates if os.path.lexists(path)))


def _purge(paths: Paths) -> None:
    for path in _owned_paths(paths):
        if path.is_dir() and not path.is_symlink():
            shutil.rmtree(path)
        else:
            path.unlink()
    for folder in dict.fromkeys((paths.state_dir, paths.config_dir)):
        if folder.is_dir() and not any(folder.iterdir()):
            folder.rmdir()


def _print_remaining(paths: Paths) -> None:
    folders = dict.fromkeys((paths.config_dir, paths.state_dir))
    remaining = [path for path in folders if path.is_dir() and any(path.iterdir())]
    for path in remaining:
        if path.parent not in remaining:
            say(f"kept: {short(path)}", indent="  ")
    if _owned_paths(paths):
        say("  to delete keys, messages, settings and logs, run `fleettrio uninstall --purge`", indent="  ")
    elif remaining:
        say("  contains unrelated files or agents' worktrees; review them, then run:", indent="  ")
        say(f"  rm -r {shlex.quote(str(remaining[0]))}", indent="  ")
    say("to remove the package: uv tool uninstall fleettrio, or pip uninstall fleettrio")
