"""Show what a command downloads."""

import contextlib
from collections.abc import Iterator

from fleettrio.cli.common.output import ProgressLine, note
from fleettrio.deploy.downloads.child import Reporter
from fleettrio.transports.text.sanitise import one_line

_MAX_CHARS = 500


@contextlib.contextmanager
def reporting() -> Iterator[Reporter]:
    """Yield a reporter that prints notes to standard error, and on a terminal also a progress line."""
    with ProgressLine() as line:

        def print_note(text: str) -> None:
            line.clear()
            note(one_line(text, _MAX_CHARS))

        yield Reporter(print_note, line.show)
