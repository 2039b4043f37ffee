"""Remember which messages belong to one batch. Nothing is stored for this, and the core knows nothing of it.

A batch is what one connection sends with `send_many`. Clients that wait for replies number their idempotency keys,
as `PREFIX-NUMBER`. That prefix joins the parts of a batch after a reconnection, and finds them in the store after a
restart.
"""

import dataclasses
import sqlite3
from collections.abc import Iterable, Sequence

from fleettrio.client.line_keys import key_prefix
from fleettrio.daemon.store.history.progress import keys_between
from fleettrio.ids import Gid
from fleettrio.schema import Sent

MAX_BATCHES = 50
MAX_MESSAGES = 100_000
"""A longer batch continues as a new one. All batches together hold at most twice as many ids, which take 6 MB."""


@dataclasses.dataclass(eq=False, slots=True)
class Batch:
    """The ids of a batch's messages."""

    sender: Gid
    prefix: str
    session: str = ""
    """The connection that may send more; empty once it has closed."""
    size: int = 0
    refused: int = 0
    """The requests that created no message."""
    ids: bytearray = dataclasses.field(default_factory=bytearray)
    """Each id in quotes and followed by a comma, which takes a third of the memory of a list."""

    def add(self, ids: Sequence[str]) -> None:
        if ids:
            self.ids += ('"' + '","'.join(ids) + '",').encode()
            self.size += len(ids)

    @property
    def first_id(self) -> str:
        return self.ids[1 : self.ids.find(b'",')].decode()

    @property
    def ids_as_json(self) -> str:
        return f"[{self.ids[:-1].decode()}]"


class Batches:
    """The recent batches. The one that was extended last comes last."""

    def __init__(self) -> None:
        self.recent: list[Batch] = []

    def note(self, sender: Gid, session: str, key: str, results: Sequence[Sent]) -> None:
        """Add the results of one call, whose first request had the idempotency key `key`."""
        prefix = key_prefix(key)
        batch = self._find(sender, session, prefix) or Batch(sender, prefix)
        batch.add([status.msg_id for sent in results for status in sent.messages])
        batch.refused += sum(not sent.messages for sent in results)
        batch.session = session if batch.size < MAX_MESSAGES else ""
        self._keep([*(other for other in self.recent if other is not batch), batch])

    def close(self, session: str) -> None:
        for batch in self.recent:
            if batch.session == session:
                batch.session = ""

    def restore(self, stored: Iterable[Batch]) -> None:
        """Add the batches of an earlier run. One that has continued since gets its earlier messages back."""
        earlier = []
        for batch in stored:
            if known := self._find(batch.sender, "", batch.prefix):
                known.ids[:0] = batch.ids
                known.size += batch.size
            elif batch.size > 1:
                earlier.append(batch)
        self._keep([*earlier, *self.recent])

    def _find(self, sender: Gid, session: str, prefix: str) -> Batch | None:
        for batch in reversed(self.recent):
            is_same = (session and session == batch.session) or (prefix and prefix == batch.prefix)
            if is_same and batch.sender == sender and batch.size < MAX_MESSAGES:
                return batch
        return None

    def _keep(self, batches: list[Batch]) -> None:
        self.recent = batches[-MAX_BATCHES:]
        while sum(batch.size for batch in self.recent) > 2 * MAX_MESSAGES:
            del self.recent[0]


def stored_batches(connection: sqlite3.Connection, since: int, before: int) -> list[Batch]:
    """Group the messages whose numbered keys were stored between two times."""
    batches: dict[tuple[Gid, str], list[Batch]] = {}
    for key, sender, ids in keys_between(connection, since, before):
        if prefix := key_prefix(key):
            parts = batches.setdefault((sender, prefix), [])
            if not parts or parts[-1].size >= MAX_MESSAGES:
                parts.append(Batch(sender, prefix))
            parts[-1].add(ids)
    return [batch for parts in batches.values() for batch in parts]
