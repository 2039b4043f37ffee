"""Fit a send to the daemon that takes it. That of an earlier release refuses fields that it does not know."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Mapping

import msgspec

from fleettrio import __version__
from fleettrio._util.versions import predates
from fleettrio.client.errors import CallFailed
from fleettrio.errors import FAILED
from fleettrio.schema import Send
from fleettrio.send_options import SEND_OPTIONS

__all__ = ("adapt", "outdated", "unknown_fields")


def adapt(request: Send, version: str) -> None:
    """Remove the fields that a daemon of `version` lacks. Raise `CallFailed` if the request needs one.

    Also give a pool task the working directory, which keeps it in its project.
    """
    if request.any and not (request.cwd or request.directory or predates(version, "0.5")):
        with contextlib.suppress(OSError, UnicodeError):
            request.directory = os.getcwdb().decode()
    if version != __version__:
        for name in unknown_fields(msgspec.structs.asdict(request), version):
            setattr(request, name, msgspec.UNSET)


def unknown_fields(fields: Mapping[str, object], version: str) -> list[str]:
    """Return the fields to omit for a daemon of `version`. Raise `CallFailed` if the send needs one of them."""
    unknown = []
    for name, option in SEND_OPTIONS.items():
        if option.since and fields.get(name, msgspec.UNSET) is not msgspec.UNSET and predates(version, option.since):
            if fields[name] != option.neutral and not option.is_advisory:
                raise outdated(version, f"`{name}`")
            unknown.append(name)
    return unknown


def outdated(version: str, feature: str) -> CallFailed:
    text = f"the running daemon is version {version[:40]}, which does not support {feature}; nothing was sent"
    return CallFailed(text, hint="run `fleettrio restart`", reason="daemon-outdated", exit_code=FAILED)
