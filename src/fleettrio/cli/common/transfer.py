"""Show the progress of attachments. Nothing is shown unless standard error is a terminal."""

from __future__ import annotations

import contextlib
import math
import os
import sys
import time
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

from fleettrio._util.transfers import Progress, no_progress
from fleettrio.cli.common.display import one_line
from fleettrio.cli.common.output import note
from fleettrio.client.errors import CallFailed, ConnectionLost
from fleettrio.client.link import Link
from fleettrio.errors import is_failure
from fleettrio.schema import MessageView, Show, Shown
from fleettrio.schema.files import FileList, FilesOf

if TYPE_CHECKING:
    import rich.progress

POLL_S = 0.2
_DELAY_S = 0.3
"""Shorter work gets no progress bar."""
_STALL_S = 5.0
"""The time without progress after which `send` stops watching a transfer."""


@contextlib.contextmanager
def progress_bar(label: str) -> Iterator[Progress]:
    """Yield a function that updates a progress bar. The bar is erased when the block exits."""
    if not sys.stderr.isatty() or os.environ.get("TERM") == "dumb":  # there it would leave an empty line
        yield no_progress
        return
    bar, visible_at = _new_bar(), time.monotonic() + _DELAY_S
    task = bar.add_task(label)

    def update(done: int, total: int) -> None:
        bar.update(task, completed=done, total=total)
        if time.monotonic() >= visible_at:
            bar.start()

    try:
        yield update
    finally:
        if bar.live.is_started:
            bar.stop()


def _new_bar() -> rich.progress.Progress:
    from rich import console, progress  # not at start-up: it is slow to import

    return progress.Progress(
        progress.TextColumn("{task.description}", markup=False),
        progress.BarColumn(bar_width=24),
        progress.DownloadColumn(binary_units=True),
        progress.TimeRemainingColumn(compact=True),
        console=console.Console(stderr=True),
        transient=True,
        redirect_stdout=False,
    )


def follow_transfers(client: Link, sent: Sequence[MessageView], limit_s: float) -> tuple[float, list[MessageView]]:
    """On a terminal, watch the files of sent messages while they make progress.

    Return the rest of `limit_s`, or 0 after Ctrl-C, and the messages that failed meanwhile. Nothing that happens here
    affects the messages.
    """
    sys.stdout.flush()
    deadline = time.monotonic() + limit_s
    leaving = [view for view in sent if view.state not in ("scheduled", "queued") and not is_failure(view.exit_code)]
    failed: list[MessageView] = []
    try:
        for view in leaving if sys.stderr.isatty() else ():
            status = _follow(client, view, deadline)
            shown: Shown = client.call("show", Show(view.msg_id))
            if ended := [each for each in shown.messages if is_failure(each.exit_code)]:
                failed += ended
            elif status:
                note(f"{view.short}: {status}")
    except KeyboardInterrupt:
        note("stopped watching; the transfer continues")
        return 0.0, failed
    except (CallFailed, ConnectionLost) as problem:
        note(f"stopped watching the transfer: {problem}")
    return deadline - time.monotonic(), failed


def _follow(client: Link, view: MessageView, deadline: float) -> str:
    """Show one transfer until it ends or stalls, and return its status. That is empty if there is nothing to say."""
    transferred, stalled_at = -1, math.inf
    with progress_bar(f"sending to {one_line(view.recipient, 24)}") as progress:
        while time.monotonic() < min(deadline, stalled_at):
            listed: FileList = client.call("files", FilesOf(view.msg_id))
            if not listed.is_transferring:
                return "its files have been sent" if transferred >= 0 and listed.transferred == listed.total else ""
            if listed.transferred > transferred:
                transferred, stalled_at = listed.transferred, time.monotonic() + _STALL_S
            progress(listed.transferred, listed.total)
            time.sleep(POLL_S)
    return "the transfer continues in the background while both hosts are online"
