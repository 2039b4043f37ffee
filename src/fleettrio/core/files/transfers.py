"""Connect the transfers in both directions to the messages that they belong to."""

from collections.abc import Iterable

from fleettrio.core.files.receiving import FileReceiver
from fleettrio.core.files.sending import FileSender
from fleettrio.core.model.actions import Action, RecordInbox, RecordSent, StoreAction, StoreMessage
from fleettrio.core.model.rows import InboxRow, SentRow
from fleettrio.ids import Now
from fleettrio.wire.files import total_size


class Transfers:
    """Starts and ends transfers as the rows of their messages are written, whichever component changed them."""

    def __init__(self, sender: FileSender, receiver: FileReceiver) -> None:
        self.sender = sender
        self.receiver = receiver

    def start(self, now: Now) -> list[Action]:
        self.sender.start(now)
        return self.receiver.start(now)

    def observe(self, records: Iterable[StoreAction], now: Now) -> list[Action]:
        """Follow the rows that a batch writes, and continue sending."""
        actions: list[Action] = []
        for record in records:
            if type(record) is RecordSent:
                if record.row.files:
                    for row in filter(None, (record.before, record.row)):  # a pool task may have moved
                        self.sender.on_recorded(row.key, now)
            elif (type(record) is RecordInbox or type(record) is StoreMessage) and record.row.files:
                actions += self.receiver.on_recorded(record.row, now)
        return [*actions, *self.sender.flush(now)] if self.sender.active else actions

    def progress(self, row: InboxRow | SentRow) -> tuple[int, int]:
        """Return the bytes of an open message's files that have arrived at or left this host, and their total."""
        done = self.receiver.received_bytes(row) if isinstance(row, InboxRow) else self.sender.sent_bytes(row)
        return done, total_size(row.files)
