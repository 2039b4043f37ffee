"""Read the text of messages from the `bus` table.

A received message has a row under its recipient's gid, and a sent one under `SENT_TEXT`. A direct message to an agent
of this host needs only the first. A row's *position* is its rowid. Positions follow the order in which this host stored
the messages, so a reply comes after its request whatever the hosts' clocks say.
"""

import json
import sqlite3
from collections.abc import Iterable
from typing import NamedTuple

from fleettrio.daemon.store.schema import DELIVERED, SENT_TEXT
from fleettrio.ids import Gid, MsgId
from fleettrio.transports.text.matching import fold
from fleettrio.wire.file_names import named_files
from fleettrio.wire.kinds import MESSAGE_KINDS, Kind


class Text(NamedTuple):
    """A stored body, with the fields by which messages are filtered."""

    position: int
    msg_id: MsgId
    gid: Gid
    """The recipient of a received message, or `SENT_TEXT`."""
    body: bytes
    sender: Gid
    trace_id: str
    ts: int
    recipients: str
    """Gids, separated by spaces."""
    may_move: int
    """Whether more recipients may follow, as for a broadcast or an undelivered task for a pool."""
    files: bytes
    is_reply: int

    def folded(self) -> bytes:
        """Return the text that a search looks at: the body and the names of the attachments."""
        if not self.files:
            return fold(self.body)
        names = " ".join(f"{file.name} {file.original}" for file in named_files(self.files))
        return b" ".join([fold(self.body), fold(names.encode())])


_KINDS = ", ".join(f"'{kind}'" for kind in sorted(MESSAGE_KINDS))
_ROWS = "SELECT bus.rowid, bus.msg_id, bus.gid, body, sender, trace_id, ts, {}, files, re IS NOT NULL"
_ROWS += " FROM json_each(?1) AS asked CROSS JOIN bus ON bus.rowid = asked.value"
_RECEIVED = (
    _ROWS.format("bus.gid, 0") + " CROSS JOIN ledger ON ledger.msg_id = bus.msg_id AND ledger.gid = bus.gid"
    f" WHERE length(header) AND kind IN ({_KINDS})"
)
_MAY_MOVE = f"max(kind = '{Kind.BROADCAST}' OR pool <> '' AND NOT {DELIVERED})"
_SENT = (
    _ROWS.format(f"group_concat(outbox.gid, ' '), {_MAY_MOVE}") + " CROSS JOIN outbox ON outbox.msg_id = bus.msg_id"
    f" WHERE bus.gid = '{SENT_TEXT}' GROUP BY asked.rowid"
)


def read_texts(connection: sqlite3.Connection, positions: Iterable[int]) -> list[Text]:
    """Return the messages at these positions, newest first. Control requests and unused positions are left out."""
    asked = (json.dumps([*positions]),)
    rows = connection.execute(_RECEIVED, asked).fetchall() + connection.execute(_SENT, asked).fetchall()
    return sorted((Text(*row) for row in rows if type(row[3]) is bytes), reverse=True)
