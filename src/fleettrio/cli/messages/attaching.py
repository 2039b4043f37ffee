"""The options with which `send` and `reply` attach files and git work."""

import os
import shlex
from collections.abc import Callable, Sequence
from typing import Any

import click

from fleettrio.cli.common.body import read_optional_body
from fleettrio.cli.common.connect import connect
from fleettrio.cli.common.options import not_blank
from fleettrio.cli.common.output import note
from fleettrio.cli.common.paths import reportable_directory
from fleettrio.config.paths import resolve_paths
from fleettrio.schema.files import Attachment


def attach_options[F: Callable[..., Any]](command: F) -> F:
    """Add `--attach`, `--attach-git` and `--base`."""
    options: list[Callable[[F], F]] = [
        click.option(
            "--attach",
            multiple=True,
            type=click.Path(readable=False),
            metavar="FILE",
            help="Attach a file (repeatable).",
        ),
        click.option("--attach-git", is_flag=True, help="Attach the commits and uncommitted changes of this worktree."),
        click.option(
            "--base",
            callback=not_blank,
            metavar="REV",
            help="With --attach-git, a commit that the recipient has. Default: from its HEAD, else the upstream.",
        ),
    ]
    for option in reversed(options):
        command = option(command)
    return command


def check_attach_options(attach: Sequence[str], attach_git: bool, base: str, arguments: Sequence[str]) -> bool:
    """Reject invalid combinations, and return whether the message has attachments.

    `arguments` are the positional arguments after the first. `--attach *.pdf` leaves all matches but one among them.
    """
    if base and not attach_git:
        raise click.UsageError("--base requires --attach-git")
    if "-" in attach:
        raise click.UsageError("--attach cannot read standard input; write it to a file and attach that")
    if attach and (stray := [each for each in arguments if each != "-" and os.path.isfile(each)]):
        form = " ".join(f"--attach {shlex.quote(path)}" for path in (attach[-1], stray[0]))
        raise click.UsageError(
            f"{stray[0]!r} is a file, but would be read as the body or a recipient; repeat the option for each file:"
            f" {form}. To send that name as text, pipe it to standard input; if it is a recipient, add @HOST"
        )
    return bool(attach) or attach_git


def read_and_upload(
    argument: str | None,
    file: str | None,
    attach: Sequence[str],
    attach_git: bool,
    base: str,
    *,
    to: Sequence[str] = (),
    re: str = "",
) -> tuple[bytes, list[Attachment]]:
    """Return the body and the uploaded attachments of a message for `to`, or of a reply to `re`."""
    # Not at start-up: most messages have no attachments.
    from fleettrio.attachments.outgoing import GitWork, upload_all
    from fleettrio.attachments.reading import open_files
    from fleettrio.cli.common.transfer import progress_bar

    body = read_optional_body(argument, file)  # first, because the command that pipes it may also write the files
    with open_files(attach) as sources, connect(warns=False) as client, progress_bar("attaching") as progress:
        git = None
        if attach_git:
            directory, paths = reportable_directory(required=True), resolve_paths(os.environ)
            git = GitWork(directory=directory, base=base, paths=paths, caller=client.welcome.gid, to=to, re=re)
        try:
            files, notes = upload_all(client.call, sources, git, progress)
        except KeyboardInterrupt:
            note("the upload was interrupted; nothing was sent")
            raise
    for text in notes:
        note(text)
    return body, files
