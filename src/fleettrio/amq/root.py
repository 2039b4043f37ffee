"""The layout of a bridge root. Callers must validate host names and handles before using them in a path."""

from __future__ import annotations

from pathlib import Path

import msgspec

__all__ = ("FLEET_HANDLE", "TRANSPORT_ACCEPTED", "Root")

FLEET_HANDLE = "fleettrio"
"""The AMQ handle that the daemon sends from and receives at."""
TRANSPORT_ACCEPTED = "transport_accepted"
"""The receipt stage of an envelope that the rendezvous has stored."""


class Root(msgspec.Struct, frozen=True):
    """The paths below one bridge root."""

    path: Path

    @property
    def bridge(self) -> Path:
        return self.path / "bridge"

    @property
    def host_id_file(self) -> Path:
        return self.bridge / "host-id"

    @property
    def identity_file(self) -> Path:
        return self.bridge / "identity"

    @property
    def trusted(self) -> Path:
        """The folder of trusted public keys, one file per host."""
        return self.bridge / "trusted"

    @property
    def drop(self) -> Path:
        """The folder into which the operator copies envelopes for `apply-file`."""
        return self.bridge / "drop"

    @property
    def quarantine(self) -> Path:
        return self.bridge / "quarantine"

    @property
    def alive(self) -> Path:
        """The file that `fleettrio-bridge run` touches after each successful poll."""
        return self.bridge / "alive"

    def receipt(self, transfer_id: str, stage: str) -> Path:
        return self.bridge / "receipts" / f"{transfer_id}__{stage}.json"

    def outbox(self, handle: str) -> Path:
        """Return the outgoing spool of `handle`, which contains `tmp`, `new` and `sent`."""
        return self.bridge / "outbox" / handle

    def inbox(self, handle: str) -> Path:
        """Return the Maildir of `handle`, which contains `tmp`, `new` and `cur`."""
        return self.path / "agents" / handle / "inbox"

    def dead_letters(self, handle: str) -> Path:
        """Return the Maildir of the messages that `handle` rejected."""
        return self.path / "agents" / handle / "dlq"
