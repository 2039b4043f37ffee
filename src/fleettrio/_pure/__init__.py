"""The pure-Python reference implementation of the hot path: CBOR headers, Merkle signatures and AMQP framing.

The compiled `_fast` has the same names, results, exceptions and error messages. Change this package first,
and `_fast` in the same commit.

Invariants (see `docs/reference/wire.md`):

1. A header has exactly one encoding, so decoding and re-encoding it gives the same bytes.
2. One signature covers a Merkle tree of up to 256 leaves. A proof links a leaf to the root.
3. Bad input from a peer results in `MalformedEnvelope`, `False` for a signature, a `problem` on one message, or
   `Broken` for a connection. Programming errors raise `ValueError`.
"""

from fleettrio._pure.bundles import MAX_MEMBERS, pack_bundle, unpack_bundle
from fleettrio._pure.contents import ContentHeader, RawHeaders, read_content_header, read_header_table
from fleettrio._pure.forms import RESERVED_NAMES, is_gid, is_key, is_msg_id, is_name, is_trace_id, is_word
from fleettrio._pure.frames import Broken, Confirm, Delivered, FrameReader, Incoming, Returned
from fleettrio._pure.header import MAX_HEADER, Value, decode_header, encode_header
from fleettrio._pure.layout import Field, Form, KindRule, Layout
from fleettrio._pure.plain import is_plain
from fleettrio._pure.publishes import Outgoing, encode_ack, encode_publishes, encode_reject, table_size
from fleettrio._pure.seen import SeenSet
from fleettrio._pure.trees import MAX_BATCH, leaf_of, leaves_of, merkle, root_of, roots_of, verify_many

__all__ = (
    "MAX_BATCH",
    "MAX_HEADER",
    "MAX_MEMBERS",
    "RESERVED_NAMES",
    "Broken",
    "Confirm",
    "ContentHeader",
    "Delivered",
    "Field",
    "Form",
    "FrameReader",
    "Incoming",
    "KindRule",
    "Layout",
    "Outgoing",
    "RawHeaders",
    "Returned",
    "SeenSet",
    "Value",
    "decode_header",
    "encode_ack",
    "encode_header",
    "encode_publishes",
    "encode_reject",
    "is_gid",
    "is_key",
    "is_msg_id",
    "is_name",
    "is_plain",
    "is_trace_id",
    "is_word",
    "leaf_of",
    "leaves_of",
    "merkle",
    "pack_bundle",
    "read_content_header",
    "read_header_table",
    "root_of",
    "roots_of",
    "table_size",
    "unpack_bundle",
    "verify_many",
)
