"""The adapter's entry point. Its arguments are the words of an `AcpCommand`."""

import importlib
import os
import signal
import sys

from fleettrio.acp.adapter import run_adapter
from fleettrio.acp.connection import Failure
from fleettrio.acp.lines import emit
from fleettrio.errors import ConfigError, first_of
from fleettrio.integrations.acp.command import SESSION_VARIABLE, AcpCommand


def main() -> None:
    """Serve until the program fails. Then report why, and end it together with its children."""
    command = AcpCommand.from_words(sys.argv[1:])
    run = importlib.import_module(f"fleettrio.acp.headless.{command.argv[0]}").run if command.permit else run_adapter
    try:
        run(command, os.environ.pop(SESSION_VARIABLE, ""))
    except* Failure as failures:
        failure = first_of(failures)
        assert isinstance(failure, Failure)
        emit("failed", problem=str(failure), outage=failure.outage)
    except* ConfigError as errors:
        error = first_of(errors)
        assert isinstance(error, ConfigError)
        emit("failed", problem="; ".join(filter(None, (str(error), error.hint))), outage=None)
    if os.getpgrp() == os.getpid():  # the daemon starts the adapter in a session of its own
        os.killpg(0, signal.SIGTERM)


if __name__ == "__main__":
    main()
