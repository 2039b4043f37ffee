"""Closes a forked child's copies of its parent's connections to the daemon.

While a copy is open, the daemon does not notice that the parent has disconnected, so it neither requeues the parent's
messages nor withdraws its questions. A fork in C code, such as uWSGI's, may skip this hook. The clients therefore also
compare process ids before they use a connection.
"""

from __future__ import annotations

import os
from _weakref import ref  # `weakref` is too slow to import for `cli.quick`

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Protocol

    class _Connection(Protocol):
        def close_socket(self) -> None: ...


_connections: set[ref[_Connection]] = set()


def close_in_children(connection: _Connection) -> None:
    """Call `close_socket` in each process that is forked while `connection` exists. It must not take a lock."""
    _connections.add(ref(connection, _connections.discard))


def _close_inherited() -> None:
    while _connections:
        if connection := _connections.pop()():
            connection.close_socket()


os.register_at_fork(after_in_child=_close_inherited)
