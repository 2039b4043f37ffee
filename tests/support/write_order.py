"""Check that a list of store actions changes each row in the order in which the core decided the changes."""

from msgspec.structs import astuple

from fleettrio.core.model.actions import RecordInbox, RecordSent, StoreMessage
from fleettrio.daemon.store.tables import LEDGER, OUTBOX


def check_write_order(actions) -> None:
    """Fail unless each change starts from the previous one. The store writes only the columns that differ."""
    latest = {}
    for action in actions:
        if isinstance(action, RecordInbox | RecordSent | StoreMessage):
            table = OUTBOX if isinstance(action, RecordSent) else LEDGER
            key, before = (table.name, action.row.key), getattr(action, "before", None)
            if before is not None and (previous := latest.pop((table.name, before.key), None)):  # a row may move
                assert table.mutable_of(astuple(before)) == table.mutable_of(astuple(previous)), (previous, action)
            latest[key] = action.row
