"""Fit a send to the daemon that takes it. That of an earlier release refuses fields that it does not know."""

from __future__ import annotations

import contextlib
import os

import msgspec

from fleettrio._util.versions import predates
from fleettrio.client.errors import CallFailed
from fleettrio.errors import FAILED
from fleettrio.schema import Send

__all__ = ("adapt",)

_NEWER = {"attempts": 1, "fresh": False, "rerun_failed": False}
"""The fields that release 0.4.0 introduced, and the value of each that asks for nothing."""


def adapt(request: Send, version: str) -> None:
    """Remove the fields that a daemon of `version` lacks. Raise `CallFailed` if the request needs one.

    Also give a pool task the working directory, which keeps it in its project.
    """
    if request.any and not (request.cwd or request.directory or predates(version, "0.5")):
        with contextlib.suppress(OSError, UnicodeError):
            request.directory = os.getcwdb().decode()
    for name, neutral in _NEWER.items() if predates(version, "0.4") else ():
        if getattr(request, name) not in (msgspec.UNSET, neutral):
            text = f"the running daemon is version {version[:40]}, which does not support `{name}`; nothing was sent"
            raise CallFailed(text, hint="run `fleettrio restart`", reason="daemon-outdated", exit_code=FAILED)
        setattr(request, name, msgspec.UNSET)
