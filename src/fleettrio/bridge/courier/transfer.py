"""Move envelopes between a bridge root and its rendezvous. Every step is safe to interrupt and to repeat."""

import contextlib
import hashlib
import socket
from collections.abc import Iterator
from pathlib import Path

from fleettrio._util.files import list_names
from fleettrio._util.observe import failpoint
from fleettrio.bridge.amq.root import TRANSPORT_ACCEPTED
from fleettrio.bridge.apply import Applied, apply, confirm, forget_chunks, unconfirmed
from fleettrio.bridge.courier.client import Client, RendezvousError
from fleettrio.bridge.outgoing import Outgoing, outgoing, record_accepted
from fleettrio.bridge.receipts import Receipt, receipt_for
from fleettrio.bridge.refusals import Refusal, Refused
from fleettrio.bridge.rendezvous.protocol import fingerprint
from fleettrio.bridge.settings import Bridge
from fleettrio.errors import ConfigError

_BATCH_BYTES = 256 * 1024
"""A push takes no more messages once it has this much payload."""
_BATCH_ERRORS = ("rejected", "quota", "busy", "unsupported", "status")
"""Failures after which a batch is sent singly: one item may be the cause, or a proxy may not allow batches."""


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
    bridge: Bridge, client: Client, *, again: bool = False, skip: set[str] | None = None
) -> Iterator[Receipt | Refusal]:
    """Push the spooled messages in order. An error that may be temporary is raised, so that no message overtakes.

    `skip` has the paths and destinations to leave out. A destination that is over its quota is added to it.
    """
    skip = set() if skip is None else skip
    batch: list[Outgoing] = []
    for item in outgoing(bridge, again=again, skip=skip):
        if isinstance(item, Refusal):
            yield item
            continue
        batch.append(item)
        if len(batch) >= client.batch_size or sum(len(each.envelope.payload) for each in batch) >= _BATCH_BYTES:
            yield from _push(bridge, client, batch, skip)
            batch.clear()
    if batch:
        yield from _push(bridge, client, batch, skip)


def _push(bridge: Bridge, client: Client, batch: list[Outgoing], skip: set[str]) -> Iterator[Receipt | Refusal]:
    try:
        client.push([item.envelope for item in batch])
    except RendezvousError as error:
        if len(batch) == 1 and error.reason == "rejected":
            yield Refused("rejected", str(error)).of(batch[0].path)
        elif len(batch) == 1 and error.reason == "quota":
            skip.add(alias := batch[0].envelope.dest_alias)
            yield Refused("quota", f"it has used up its quota on {client.address}; its messages stay spooled").of(alias)
        elif len(batch) > 1 and error.reason in _BATCH_ERRORS:
            for item in batch:
                if item.envelope.dest_alias not in skip:
                    yield from _push(bridge, client, [item], skip)
        else:
            raise
        return
    failpoint("bridge-pushed")
    for item in batch:
        record_accepted(bridge.root, item)
    yield from (receipt_for(item.envelope, TRANSPORT_ACCEPTED) for item in batch)


class Poller:
    """Receives the envelopes for one local handle. `has_more` says whether to poll again without waiting."""

    def __init__(self, bridge: Bridge, client: Client, handle: str) -> None:
        self.has_more = True
        self._bridge = bridge
        self._client = client
        self._handle = handle
        self._alias = f"{bridge.host}/{handle}"
        self._id = courier_id(bridge)
        self._previous: list[str] = []
        self._refused: list[str] = []
        self._may_have_lost_acks = True

    def poll(self) -> Iterator[Applied | Refusal]:
        """Apply one batch and yield its results, then acknowledge the committed envelopes."""
        items = [bytes(item) for item in self._client.poll(self._alias, self._id, self._refused)]
        keys = [fingerprint(item) for item in items]
        self._refused = []
        labels = [f"envelope {key[:12]} for {self._alias}" for key in keys]
        results = apply(self._bridge, zip(labels, items, strict=True)) if items else []
        self._refused = [key for key, result in zip(keys, results, strict=True) if isinstance(result, Refusal)]
        yield from results
        applied, step = [result for result in results if isinstance(result, Applied)], self._client.batch_size
        for start in range(0, len(applied), step):
            self._acknowledge(applied[start : start + step])
        if self._may_have_lost_acks:  # one whose response was lost causes no replay, so it has to be repeated
            with contextlib.suppress(RendezvousError):
                for result in unconfirmed(self._bridge, self._handle):
                    self._acknowledge([result])
            self._may_have_lost_acks = False
        # Another kind of server may offer the same refused envelopes in every batch.
        self.has_more, self._previous = bool(keys) and keys != self._previous, keys

    def _acknowledge(self, batch: list[Applied]) -> None:
        try:
            self._client.acknowledge([each.receipt for each in batch])
        except RendezvousError as error:
            self._may_have_lost_acks = True
            if len(batch) == 1 or error.reason not in _BATCH_ERRORS:
                raise
            for each in batch:
                self._client.acknowledge([each.receipt])
        failpoint("bridge-acknowledged")
        confirm(self._bridge.root, *batch)
        forget_chunks(self._bridge.root, *batch)
