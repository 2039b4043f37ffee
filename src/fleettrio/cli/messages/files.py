"""`fleettrio files`: save the attachments of a message."""

import sys
import time
from pathlib import Path

import click
import msgspec

from fleettrio._util.phrases import counted
from fleettrio._util.sizes import format_size
from fleettrio._util.transfers import FileError
from fleettrio.attachments.handover import handover_instructions
from fleettrio.attachments.saving import list_files, save
from fleettrio.cli.common.connect import connect
from fleettrio.cli.common.on_host import connect_for
from fleettrio.cli.common.options import DURATION, json_option
from fleettrio.cli.common.output import ProgressLine, echo, note, print_json
from fleettrio.cli.common.transfer import POLL_S, progress_bar
from fleettrio.cli.common.wait import reconnect
from fleettrio.client.connection import CallFailed, Client, DaemonEnded
from fleettrio.errors import WAITING
from fleettrio.schema.files import FileList, FilesPruned, PruneFiles
from fleettrio.wire.file_names import label


@click.command(
    epilog="\b\nExamples:\n"
    "  fleettrio files 9f31c2d4\n"
    "  fleettrio files @last --to ~/Downloads\n"
    "  fleettrio files 9f31c2d4 --json | jq -r '.files[].path'\n"
    "  fleettrio files --prune --yes"
)
@click.argument("message_id", metavar="[ID]", required=False)
@click.option(
    "--to",
    type=click.Path(file_okay=False, readable=False),
    metavar="DIR",
    help="Save in DIR, which is created if it is missing. Default: a new folder under TMPDIR.",
)
@click.option(
    "--timeout", type=DURATION, default="5m", show_default=True, help="Time limit for files that are still arriving."
)
@click.option("--prune", is_flag=True, help="Show how much space the stored files of finished messages take.")
@click.option("--yes", is_flag=True, help="With --prune, delete those files.")
@json_option
def files(message_id: str | None, to: str | None, timeout: float, prune: bool, yes: bool, as_json: bool) -> int:
    """Save the attachments of a message.

    Prints one path per line. For git work, also prints its base, what it omits and the commands that fetch or apply it,
    on standard error, as it does the original name of a file that is saved under another. ID is a message that you
    sent or received, as for `show`.

    Nothing is overwritten: a file that is already there is kept if it is identical, and is otherwise an error. After an
    error, no file is left behind. Exits with 6 if the files have not arrived within --timeout.

    To free a full quota, pass --prune --yes instead of an ID. Save what you still need first: this host may have the
    only copy.
    """
    if prune:
        if message_id is not None or to is not None:
            raise click.UsageError("--prune takes no ID and no --to; `fleettrio erase ID` erases one message")
        return _prune(yes, as_json)
    if message_id is None or yes:
        raise click.UsageError("--yes needs --prune" if yes else "pass the ID of a message, or --prune")
    if to == "":
        raise click.UsageError("--to must not be empty")
    client, message_id = connect_for(message_id)
    with client:
        listed = list_files(client.call, message_id)
        paths = _save_when_complete(client, listed, to, time.monotonic() + timeout)
    git = handover_instructions(paths, listed.short)
    if as_json:
        saved = [
            {**msgspec.to_builtins(file), "path": str(path)} for file, path in zip(listed.files, paths, strict=True)
        ]
        print_json({"msg_id": listed.msg_id, "short": listed.short, "files": saved, "git": git and git._asdict()})
        return 0
    print(*paths, sep="\n", flush=True)
    for file in listed.files:
        if file.original:
            note(label(file.name, file.original))
    if git:
        print(*git.lines(), sep="\n", file=sys.stderr)  # not wrapped, so that the commands can be copied
    return 0


def _prune(yes: bool, as_json: bool) -> int:
    with connect() as client:
        pruned: FilesPruned = client.call("files.prune", PruneFiles(yes), 300.0)
    if as_json:
        print_json(pruned)
        return 0
    amount = f"{counted(pruned.count, 'file')} of finished messages ({format_size(pruned.size)})"
    echo(f"{'deleted' if yes else 'can delete'} {amount}")
    echo(f"still needed: {format_size(pruned.kept)} of {format_size(pruned.limit)}")
    if pruned.count and not yes:
        note("nothing was deleted; save the files that you need, then run `fleettrio files --prune --yes`")
    elif pruned.kept and not pruned.count:
        note("the rest belongs to open messages and tasks, or came in the last 10 minutes without a message")
    return 0


def _save_when_complete(client: Client, listed: FileList, to: str | None, deadline: float) -> list[Path]:
    """Save the files. Try that before waiting, because a sender has them while their transfer is still running."""
    is_first = True
    while True:
        try:
            if not is_first:
                _wait_for_transfer(client, listed.msg_id, deadline)
            with progress_bar("saving") as progress:
                return save(client.call, listed, to, progress)
        except CallFailed as problem:
            if problem.reason != "files-pending":
                raise
            if is_first and time.monotonic() < deadline:
                note(f"waiting for the files of {listed.short}: {_amount(listed)}")
        except DaemonEnded:
            reconnect(client, ProgressLine(), deadline)
        is_first = False


def _wait_for_transfer(client: Client, msg_id: str, deadline: float) -> None:
    with progress_bar("receiving") as progress:
        while time.monotonic() < deadline:
            time.sleep(POLL_S)
            if not (listed := list_files(client.call, msg_id)).is_transferring:
                return
            progress(listed.transferred, listed.total)
    listed = list_files(client.call, msg_id)
    text = f"the files of {listed.short} are still arriving: {_amount(listed)}; nothing was saved"
    hint = "check that the sender's host is online with `fleettrio list`, then run this command again"
    raise FileError(text, reason="files-pending", hint=hint, exit_code=WAITING)


def _amount(listed: FileList) -> str:
    return f"{format_size(listed.transferred)} of {format_size(listed.total)}"
