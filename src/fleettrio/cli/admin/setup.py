"""`fleettrio setup`: add fleettrio to a harness's settings files, or remove it."""

import difflib
import os
import sys
from pathlib import Path

import click

from fleettrio.cli.common.client_versions import version_warnings
from fleettrio.cli.common.operator import require_operator
from fleettrio.cli.common.output import echo, note, warn
from fleettrio.config.paths import resolve_paths
from fleettrio.integrations.harnesses import HARNESSES
from fleettrio.integrations.setup.changes import Change, Setup, harnesses_with_setup, require_writable
from fleettrio.integrations.setup.undo_log import UndoLog
from fleettrio.transports.text.sanitise import clean


@click.command(
    epilog="\b\nExamples:\n  fleettrio setup claude\n  fleettrio setup codex --dry-run\n"
    "  fleettrio setup claude --undo",
)
@click.argument("harness", type=click.Choice(list(HARNESSES)), metavar=f"{{{'|'.join(harnesses_with_setup())}}}")
@click.option("--undo", is_flag=True, help="Undo the setup and restore the original files.")
@click.option("--yes", "-y", is_flag=True, help="Do not prompt for confirmation.")
@click.option("--dry-run", is_flag=True, help="Show the changes without applying them.")
def setup(harness: str, undo: bool, yes: bool, dry_run: bool) -> int:
    """Add fleettrio to a harness's settings.

    A harness is the program that an agent runs in. This adds fleettrio's hooks, MCP server and tool permission for all
    its sessions, after showing the changes and asking for confirmation. Sessions that are not attached (see `fleettrio
    attach`) are unaffected.

    Setup is optional: `fleettrio claude`, `fleettrio codex` and `fleettrio opencode` configure a single session without
    changing any settings.
    """
    paths = resolve_paths(os.environ)
    if not dry_run:
        require_operator(paths)
    installer = Setup(harness, os.environ, UndoLog(paths))
    return _undo(installer, yes=yes, dry_run=dry_run) if undo else _set_up(installer, yes=yes, dry_run=dry_run)


def _set_up(installer: Setup, *, yes: bool, dry_run: bool) -> int:
    for warning in version_warnings(installer.harness, os.environ):
        warn(warning)
    changes, conflicting = installer.plan_install(), installer.conflicts()
    _preview(changes, dry_run=dry_run)
    for conflict in conflicting:
        note(f"warning: {display_path(conflict.file)} {conflict.detail}")
    if not changes:
        echo(f"{installer.title} is already set up; nothing to change")
    if dry_run or not changes:
        return 0
    confirm("Apply these changes anyway?" if conflicting else "Apply these changes?", yes=yes)
    backups = installer.install(changes)
    for change in changes:
        echo(f"{display_path(change.file.path)}  written", indent="  ")
    if backups:
        echo(f"backup: {display_path(backups[0].parent)}", indent="  ")
    echo(installer.plan.advice, indent="  ")
    echo(f"to undo: fleettrio setup {installer.harness} --undo", indent="  ")
    return 0


def _undo(installer: Setup, *, yes: bool, dry_run: bool) -> int:
    changes = installer.plan_undo()
    if not changes:
        if installer.is_recorded and not dry_run:
            installer.undo([])
        echo(f"{installer.title} is not set up; nothing to undo")
        return 0
    _preview(changes, dry_run=dry_run)
    if dry_run:
        return 0
    confirm("Apply these changes?", yes=yes)
    undo_setup(installer, changes)
    return 0


def undo_setup(installer: Setup, changes: list[Change]) -> None:
    """Undo a setup and print the result for each file."""
    preserved = installer.undo(changes)
    for change in changes:
        action = "removed" if change.after is None else "restored"
        echo(f"{display_path(change.file.path)}  {action} ({change.note})", indent="  ")
    for file in preserved:
        echo(f"kept a fleettrio file that had been edited: {display_path(file)}", indent="  ")


def confirm(question: str, *, yes: bool) -> None:
    """Ask for confirmation unless `yes`. Raise `Abort` if declined, or `UsageError` without a terminal."""
    if yes:
        return
    if not sys.stdin.isatty():
        raise click.UsageError("cannot prompt without a terminal; pass --yes to confirm")
    click.confirm(question, abort=True)


def _preview(changes: list[Change], *, dry_run: bool) -> None:
    """Print the changes. A dry run prints even those to read-only files, which the user then makes at their source."""
    if not dry_run:
        require_writable(changes)
    _print_diff(changes)
    require_writable(changes)


def _print_diff(changes: list[Change]) -> None:
    for change in changes:
        name = display_path(change.file.path)
        old, new = _lines(change.file.data), _lines(change.after)
        old_name, new_name = name if old or change.file.data is not None else "/dev/null", name if new else "/dev/null"
        for line in difflib.unified_diff(old, new, old_name, new_name, n=2, lineterm=""):
            print(clean(line))
        print()


def _lines(data: bytes | None) -> list[str]:
    text = (data or b"").decode("utf-8", "replace").replace("\r\n", "\n")
    return text.removesuffix("\n").split("\n") if text else []


def display_path(path: Path) -> str:
    """Format a path, abbreviating the home directory to `~`."""
    home = os.environ.get("HOME", "")
    return f"~/{path.relative_to(home)}" if home and path.is_relative_to(home) else str(path)
