"""Synchronise the logins of a run's clients with the copies in which its agents work."""

import contextlib
import os
import sys
import threading
from collections.abc import Iterator, Sequence

from fleettrio.errors import ConfigError
from fleettrio.integrations.harnesses.confinement import follow_logins, synchronise_logins


def save_logins(clients: Sequence[str]) -> None:
    """Do it once. A failure is only logged here, since the client's next start refuses with it."""
    try:
        synchronise_logins(clients, os.environ)
    except ConfigError as error:
        print(error, file=sys.stderr)


@contextlib.contextmanager
def following_logins(clients: Sequence[str]) -> Iterator[None]:
    """Do it whenever a login changes during the block, and at its end."""
    is_over = threading.Event()
    threading.Thread(target=follow_logins, args=(clients, os.environ, is_over), daemon=True).start()
    try:
        yield
    finally:
        is_over.set()
        save_logins(clients)
