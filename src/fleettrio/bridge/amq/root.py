"""The layout of a bridge root. Callers must validate host names and handles before using them in a path."""

from pathlib import Path

import msgspec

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

    @property
    def settings_file(self) -> Path:
        return self.bridge / "bridge.toml"

    @property
    def tmp(self) -> Path:
        return self.bridge / "tmp"

    @property
    def staged(self) -> Path:
        """The folder of verified messages that are about to be moved into a Maildir."""
        return self.bridge / "staged"

    @property
    def uncertain(self) -> Path:
        """The folder of transfers that have been accepted but not acknowledged."""
        return self.bridge / "uncertain"

    @property
    def receipts(self) -> Path:
        return self.bridge / "receipts"

    @property
    def outboxes(self) -> Path:
        return self.bridge / "outbox"

    def seen(self, source_host: str, transfer_id: str) -> Path:
        """Return the permanent record that keeps a transfer from being delivered twice."""
        return self.path.joinpath("bridge", "seen", source_host, transfer_id)

    def receipt(self, transfer_id: str, stage: str) -> Path:
        return self.receipts / f"{transfer_id}__{stage}.json"

    def outbox(self, handle: str) -> Path:
        """Return the outgoing spool of `handle`, which contains `tmp`, `new` and `sent`."""
        return self.outboxes / handle

    def inbox(self, handle: str) -> Path:
        """Return the Maildir of `handle`, which contains `tmp`, `new` and `cur`."""
        return self.path / "agents" / handle / "inbox"

    def dead_letters(self, handle: str) -> Path:
        """Return the Maildir of the messages that `handle` rejected."""
        return self.path / "agents" / handle / "dlq"

    def consumer_receipts(self, handle: str) -> Path:
        return self.path / "agents" / handle / "receipts"
