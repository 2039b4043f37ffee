"""AMQ's rule for host names and handles. A valid name is safe in a path, a URL and a terminal."""

import re

from fleettrio.bridge.amq.root import FLEET_HANDLE

NAME = r"[a-z0-9_][a-z0-9_-]{0,62}"
NAME_RULE = "1 to 63 lower-case letters, digits, `_` and `-`, not starting with `-`"
GENERATION = r"[A-Za-z0-9_.-]{1,63}"
CHUNK_SUFFIX = "-chunk"
"""Ends the id of a parcel that carries a chunk of an attachment."""
_TRANSFER_FILE = re.compile(rf"xfer-({NAME})-(?:xfer-[0-9a-f]{{32}}|[a-z2-7]{{52}})\.md")


def is_name(text: str) -> bool:
    return re.fullmatch(NAME, text) is not None


def is_chunk(handle: str, message_id: str) -> bool:
    """Return whether a message from or to `handle` is a chunk of an attachment.

    Chunks are large, need no order and are requested again if they get lost. So other messages overtake them, and they
    are not archived.
    """
    return handle == FLEET_HANDLE and message_id.endswith(CHUNK_SUFFIX)


def source_host_of(file_name: str) -> str:
    """Return the host that transferred a Maildir file, or an empty string if the bridge did not name the file."""
    match = _TRANSFER_FILE.fullmatch(file_name)
    return match[1] if match else ""
