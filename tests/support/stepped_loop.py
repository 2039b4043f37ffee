"""Select the event loop of Python 3.14 in a process that may have imported trio-asyncio."""

import _asyncio
import asyncio

from fleettrio.daemon.broker import library_compat


def use_stepped_loop(monkeypatch):
    """Make `open_adapter` use `SteppedLoop`, and restore the asyncio functions that trio-asyncio has replaced."""
    monkeypatch.setattr(library_compat, "USES_TRIO_ASYNCIO", False)
    for name in ("_get_running_loop", "get_running_loop", "get_event_loop"):
        for module in (asyncio, asyncio.events):
            monkeypatch.setattr(module, name, getattr(_asyncio, name))
