"""Encrypt outgoing messages. A message's row is stored with the hash of the result before the message is published.

The publisher usually does both. But the core itself stores some rows, such as a pool task's with its job and a worker's
reply with its acknowledgement. Those messages are sealed before that commit, so that they need no second one.
"""

import msgspec

from fleettrio._accel import leaf_of
from fleettrio.core.fleet.encryption import Encryption
from fleettrio.core.model.actions import Action, Publish, RecordSent, StoreAction
from fleettrio.ids import Now
from fleettrio.wire.envelope import encode_envelope
from fleettrio.wire.sealing import Sealer

YIELD_BYTES = 512 * 1024
"""Other tasks run after this much has been sealed. A batch of large messages would otherwise delay the control lane."""


def seal(publish: Publish, readers: tuple[bytes, ...] | None, sealer: Sealer, now: Now) -> tuple[bytes, bytes, bytes]:
    """Return the header, body and leaf to sign. Each attempt is sealed afresh, for the current keys."""
    header = publish.sent[0].header if publish.sent else encode_envelope(publish.envelope)
    leaf = publish.sent[0].leaf if publish.sent else leaf_of(header, publish.body)
    if readers is None:
        return header, publish.body, leaf
    header, body = sealer.seal(publish.envelope, header, publish.body, leaf, readers, now.mono)
    return header, body, leaf_of(header, body)


def seal_recorded(
    records: list[StoreAction], effects: list[Action], encryption: Encryption, sealer: Sealer, now: Now
) -> None:
    """Seal the messages whose whole rows are in `records`, up to `YIELD_BYTES`, and update both lists in place."""
    whole = {
        record.row.key: (position, record)
        for position, record in enumerate(records)
        if type(record) is RecordSent and (record.before is None or record.before.gid != record.row.gid)
    }
    size = 0
    for number, publish in enumerate(effects):
        if type(publish) is not Publish or len(publish.sent) != 1 or publish.key_record or publish.shares_commit:
            continue
        position, record = whole.pop(publish.sent[0].key, (0, None))
        if record is None or record.row is not publish.sent[0]:
            continue
        sealed = seal(publish, encryption.readers(publish), sealer, now)
        row = msgspec.structs.replace(record.row, wire_leaf=sealed[2])
        records[position] = RecordSent(row, record.before, body=publish.body)
        effects[number] = msgspec.structs.replace(publish, sealed=sealed)
        if (size := size + len(publish.body)) >= YIELD_BYTES:
            return
