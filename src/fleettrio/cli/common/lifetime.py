"""The life cycle of the commands that run until they are stopped."""

import contextlib
import signal
import sys
from collections.abc import Iterator
from pathlib import Path

from fleettrio._util.observe import set_up_log

_SIGNALS = (signal.SIGINT, signal.SIGTERM)


@contextlib.contextmanager
def until_stopped(*, json_log: bool = False, log_file: Path | None = None) -> Iterator[None]:
    """Log to standard error, and leave the block without an error on SIGINT or SIGTERM.

    If standard error has been redirected to `log_file`, that file is rotated.
    """

    def stop(_signal: int, _frame: object) -> None:
        if not isinstance(sys.exception(), KeyboardInterrupt):  # a second signal must not interrupt the clean-up
            raise KeyboardInterrupt

    set_up_log(form="json" if json_log else "console", default_file=log_file)
    with contextlib.ExitStack() as stack, contextlib.suppress(KeyboardInterrupt):
        for number in _SIGNALS:
            stack.callback(signal.signal, number, signal.signal(number, stop))
        yield
