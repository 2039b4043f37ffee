"""Export the hot-path functions from the compiled `_fast` if it loads, and from `_pure` otherwise.

No other module imports `_fast`. `IMPLEMENTATION` is `compiled` or `pure`. `PROBLEM` holds the reason why the extension
failed to load, and is empty if it loaded or was disabled.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from fleettrio._pure import (
    MAX_BATCH,
    MAX_HEADER,
    MAX_MEMBERS,
    RESERVED_NAMES,
    Broken,
    Confirm,
    ContentHeader,
    Delivered,
    Field,
    Form,
    Incoming,
    KindRule,
    Outgoing,
    RawHeaders,
    Returned,
    Value,
    encode_ack,
    encode_reject,
)

__all__ = (
    "IMPLEMENTATION",
    "MAX_BATCH",
    "MAX_HEADER",
    "MAX_MEMBERS",
    "PROBLEM",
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

IMPLEMENTATION = "pure"
PROBLEM = ""

if not TYPE_CHECKING and not os.environ.get("FLEETTRIO_NO_EXTENSIONS"):
    try:
        from fleettrio._fast import (
            FrameReader,
            Layout,
            SeenSet,
            decode_header,
            encode_header,
            encode_publishes,
            is_gid,
            is_key,
            is_msg_id,
            is_name,
            is_plain,
            is_trace_id,
            is_word,
            leaf_of,
            leaves_of,
            merkle,
            pack_bundle,
            read_content_header,
            read_header_table,
            root_of,
            roots_of,
            table_size,
            unpack_bundle,
            verify_many,
        )

        IMPLEMENTATION = "compiled"
    except ImportError as error:
        # The extension is not built, was built for another Python, or cannot find libsodium's functions in PyNaCl.
        PROBLEM = str(error)

if TYPE_CHECKING or IMPLEMENTATION == "pure":
    # Import every name, even after a partial import above, so that the two implementations are never mixed.
    from fleettrio._pure import (
        FrameReader,
        Layout,
        SeenSet,
        decode_header,
        encode_header,
        encode_publishes,
        is_gid,
        is_key,
        is_msg_id,
        is_name,
        is_plain,
        is_trace_id,
        is_word,
        leaf_of,
        leaves_of,
        merkle,
        pack_bundle,
        read_content_header,
        read_header_table,
        root_of,
        roots_of,
        table_size,
        unpack_bundle,
        verify_many,
    )
