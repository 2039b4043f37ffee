"""Move envelopes between a bridge root and its rendezvous. Every step is safe to interrupt and to repeat."""

from __future__ import annotations

import contextlib
import hashlib
import socket
from collections.abc import Container, Iterator
from pathlib import Path

from fleettrio.amq.files import list_names
from fleettrio.amq.root import TRANSPORT_ACCEPTED
from fleettrio.bridge.apply import Applied, apply, confirm
from fleettrio.bridge.courier.client import Client, RendezvousError
from fleettrio.bridge.envelope import encode
from fleettrio.bridge.outgoing import Outgoing, outgoing, record_accepted
from fleettrio.bridge.receipts import Receipt, receipt_for
from fleettrio.bridge.refusals import Refusal, Refused
from fleettrio.bridge.rendezvous.protocol import fingerprint
from fleettrio.bridge.settings import Bridge
from fleettrio.errors import ConfigError
from fleettrio.observe import failpoint

__all__ = ("Poller", "connect", "courier_id", "push_spools")


def connect(bridge: Bridge) -> Client:
    """Return a client for the root's rendezvous, or raise `ConfigError`."""
    if not bridge.settings.rendezvous:
        raise ConfigError(
            [f"no rendezvous is set in {bridge.root.settings_file}"],
            hint="run `fleettrio-bridge init --rendezvous URL`, or carry files with `export` and `apply-file`",
        )
    return Client(bridge.settings.rendezvous, bridge.settings.ca_file)


def courier_id(bridge: Bridge) -> str:
    """Return an id that survives a restart, but changes with the settings and keys that decide what is refused."""
    root = bridge.root
    files = [root.identity_file, *(root.trusted / host for host in list_names(root.trusted))]
    if bridge.settings.ca_file:
        files.append(Path(bridge.settings.ca_file))
    state: list[object] = [socket.gethostname(), root, bridge.host, bridge.settings, sorted(bridge.sources)]
    for file in files:
        with contextlib.suppress(OSError):
            found = file.stat()
            state.append((found.st_ino, found.st_ctime_ns))
    return hashlib.sha256(repr(state).encode()).hexdigest()[:32]


def push_spools(
    bridge: Bridge, client: Client, *, again: bool = False, skip: Container[str] = ()
) -> Iterator[Receipt | Refusal]:
    """Push the spooled messages in order. An error that may be temporary is raised, so that no message overtakes."""
    for item in outgoing(bridge, again=again):
        if isinstance(item, Refusal):
            yield item
        elif str(item.path) not in skip:
            yield _push(bridge, client, item)


def _push(bridge: Bridge, client: Client, item: Outgoing) -> Receipt | Refusal:
    envelope = item.envelope
    try:
        client.push(encode(envelope), envelope.transfer_id, envelope.payload_sha256)
    except RendezvousError as error:
        if error.reason != "rejected":
            raise
        return Refused("malformed", str(error)).of(item.path)
    failpoint("bridge-pushed")
    record_accepted(bridge.root, item)
    return receipt_for(envelope, TRANSPORT_ACCEPTED)


class Poller:
    """Receives the envelopes for one local handle. `has_more` says whether to poll again without waiting."""

    def __init__(self, bridge: Bridge, client: Client, handle: str) -> None:
        self.has_more = True
        self._bridge = bridge
        self._client = client
        self._alias = f"{bridge.host}/{handle}"
        self._id = courier_id(bridge)
        self._previous: list[str] = []
        self._refused: list[str] = []
        self._unconfirmed: dict[str, Applied] = {}

    def poll(self) -> Iterator[Applied | Refusal]:
        """Apply one batch and yield its results, then acknowledge the committed envelopes."""
        items = [bytes(item) for item in self._client.poll(self._alias, self._id, self._refused)]
        keys = [fingerprint(item) for item in items]
        self._refused = []
        labels = [f"envelope {key[:12]} for {self._alias}" for key in keys]
        results = apply(self._bridge, zip(labels, items, strict=True)) if items else []
        self._refused = [key for key, result in zip(keys, results, strict=True) if isinstance(result, Refusal)]
        yield from results
        for result in results:
            if isinstance(result, Applied):
                self._acknowledge(result)
        # An ACK whose response was lost causes no replay, so only repeating it can settle the transfer.
        for result in list(self._unconfirmed.values()):
            with contextlib.suppress(RendezvousError):
                self._acknowledge(result)
        self._unconfirmed.clear()
        # Another kind of server may offer the same refused envelopes in every batch.
        self.has_more, self._previous = bool(keys) and keys != self._previous, keys

    def _acknowledge(self, applied: Applied) -> None:
        receipt = applied.receipt
        self._unconfirmed[receipt.transfer_id] = applied
        self._client.acknowledge(receipt.transfer_id, receipt.payload_sha256)
        failpoint("bridge-acknowledged")
        confirm(self._bridge.root, applied)
        del self._unconfirmed[receipt.transfer_id]
