"""The HTTP messages and limits that the courier and the rendezvous share.

`amq-bridge` rejects unknown fields in a response, so extensions are optional and selected by headers.
"""

import hashlib
import itertools
import re
from collections.abc import Iterable
from typing import Annotated

import msgspec

TRANSFERS = "/v1/transfers"
JSON = "application/json"
JSON_LINES = "application/x-ndjson"
"""The type of a batched push or ACK, and of its response. Only sent to a server that lists it in `Accept-Post`."""
COURIER_HEADER = "Fleettrio-Courier"
"""Identifies a polling courier that reports its refusals."""
REFUSED_HEADER = "Fleettrio-Refused"
"""The space-separated fingerprints of the items that the courier refused in its previous batch."""
QUOTA_HEADER = "Fleettrio-Quota"
"""Marks a 507 that concerns only a destination of the refused push."""

MAX_BATCH = 20
MAX_BODY_BYTES = 16 * 1024 * 1024
MAX_ITEM_BYTES = MAX_BODY_BYTES - 1024
"""The limit for one item and for all items of a batch. It leaves room for the JSON around them."""
MAX_RECEIPT_BYTES = 16 * 1024
"""The limit for the receipts of one request or response."""
TIMEOUT_S = 20.0
PROGRESS_BYTES = 256 * 1024
"""Transferring this much restarts a request's timeout, so that a slow link works but a trickle does not."""

_TOKEN = re.compile(rb'"(?:[^"\\]++|\\.)*+"?|(?P<open>[\[{]+)|(?P<close>[\]}]+)|(?P<comma>,)', re.DOTALL)
_BATCH = re.compile(rb'\s*\{\s*"envelopes"\s*:\s*(?:null|\[\s*+(.*)\])\s*\}\s*', re.DOTALL)
_MAX_ITEM_TOKENS = 200
_MAX_BATCH_TOKENS = 1_000_000

_Name = Annotated[str, msgspec.Meta(min_length=1, max_length=512)]
_Digest = Annotated[str, msgspec.Meta(pattern=r"\A[0-9a-fA-F]{64}\Z")]


class Label(msgspec.Struct, frozen=True):
    """The only fields of an envelope that the rendezvous reads."""

    transfer_id: _Name
    dest_alias: _Name
    payload_sha256: _Digest
    source_message_id: object = ""


class Receipt(msgspec.Struct, frozen=True):
    """The statement that a transfer has reached a stage."""

    stage: str
    transfer_id: _Name
    payload_sha256: _Digest


class Purged(msgspec.Struct, frozen=True):
    """The number of items that a purge has deleted."""

    deleted: int


class _ReceiptBody(msgspec.Struct, frozen=True):
    receipt: Receipt


def fingerprint(item: bytes | memoryview) -> str:
    """Identify an item by its bytes, because a forgery can claim the transfer id and digest of a genuine envelope."""
    return hashlib.sha256(item).hexdigest()


def parse_label(item: bytes) -> Label:
    """Read the label of a flat JSON object, or raise `ValueError`. Such an object is safe to embed in a batch."""
    for count, token in enumerate(_TOKEN.finditer(item)):
        if token.lastgroup == "open" and token.span() != (0, 1):
            raise ValueError("nested JSON is not allowed")
        if count > _MAX_ITEM_TOKENS:
            raise ValueError("too many fields")
    return msgspec.json.decode(item, type=Label)


def format_receipt(receipt: Receipt) -> bytes:
    return msgspec.json.encode(_ReceiptBody(receipt))


def parse_receipt(body: bytes | bytearray) -> Receipt:
    """Parse a receipt, or raise `ValueError`."""
    try:
        return msgspec.json.decode(body, type=_ReceiptBody).receipt
    except RecursionError:
        raise ValueError("JSON is nested too deeply") from None


def format_batch(items: Iterable[bytes]) -> bytes:
    return b'{"envelopes":[%b]}' % b",".join(items)


def split_batch(body: bytes | bytearray) -> list[memoryview]:
    """Split a poll response into its items without copying them, or raise `ValueError`.

    This only matches brackets. A JSON parser would reject the whole batch for one invalid or deeply nested item.
    """
    batch = _BATCH.fullmatch(body)
    if batch is None:
        raise ValueError("not a list of envelopes")
    start, end = batch.span(1)
    if start == end:
        return []
    separators, depth = [start - 1], 0
    for count, token in enumerate(_TOKEN.finditer(body, start, end)):
        if token.lastgroup == "open":
            depth += token.end() - token.start()
        elif token.lastgroup == "close":
            depth -= token.end() - token.start()
        elif token.lastgroup == "comma" and depth == 0:
            separators.append(token.start())
        if len(separators) > MAX_BATCH or count > _MAX_BATCH_TOKENS:
            raise ValueError("too many envelopes or fields")
    return [memoryview(body)[left + 1 : right] for left, right in itertools.pairwise([*separators, end])]
