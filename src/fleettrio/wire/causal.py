"""The `causal` header field: a snapshot of the git state that the sender assumed when writing a message.

1. A repository is identified by its root commit, never by a path. File paths are relative to the top of the worktree
   and cannot point outside it or into `.git`.
2. The field must fit in the 4 KiB header.
3. The field is informational and has no effect on trust. If it is invalid, the message is still delivered, only without
   a staleness note.
"""

import re
from typing import Annotated, Self

from fleettrio.errors import MalformedEnvelope
from fleettrio.wire.plain import dump_plain, load_plain
from fleettrio.wire.records import Record, a_number, bytes_of, form, list_of
from fleettrio.wire.tree_paths import MAX_PATH_BYTES, is_tree_path

__all__ = (
    "MAX_BRANCH",
    "MAX_CAUSAL",
    "MAX_PATHS",
    "Causal",
    "is_branch",
    "is_object_id",
    "is_tree_path",
    "read_causal",
)

MAX_CAUSAL = 3 * 1024
"""Maximum encoded size in bytes. The rest of a header needs less than 1 KiB."""
MAX_PATHS = 24
MAX_BRANCH = 128
"""Maximum length of a branch name, in bytes."""
_OBJECT_ID = re.compile(r"[0-9a-f]{40}(?:[0-9a-f]{24})?")


def is_object_id(text: str) -> bool:
    """Return whether `text` is a full git object id (SHA-1 or SHA-256) in lower case."""
    return _OBJECT_ID.fullmatch(text) is not None


def is_branch(name: str) -> bool:
    """Return whether `name` may be sent as a branch name. It is only compared, never displayed or passed to git."""
    return name.isprintable() and len(name.encode("utf-8", "surrogateescape")) <= MAX_BRANCH


_an_object_id = form("a full commit id in lower case", is_object_id)
_a_tree_path = form(f"relative paths inside a work tree, at most {MAX_PATH_BYTES} bytes each", is_tree_path)
_a_branch = form(f"the name of a branch, at most {MAX_BRANCH} bytes", is_branch)


class Causal(Record, frozen=True, kw_only=True):
    """A snapshot of git state. `fingerprints` holds the SHA-256 of each file in `paths`, in the same order."""

    repo: Annotated[str, _an_object_id]
    """The id of the repository's root commit."""
    head: Annotated[str, _an_object_id] = ""
    """The commit that the sender assumed the recipient's worktree to be at, or empty if unknown."""
    own_head: Annotated[str, _an_object_id] = ""
    """The sender's own commit, if it differs from `head` and the sender is on a branch."""
    own_branch: Annotated[str, _a_branch] = ""
    """The sender's branch. Empty if `own_head` is empty."""
    paths: Annotated[tuple[Annotated[str, _a_tree_path], ...], list_of(MAX_PATHS)] = ()
    fingerprints: Annotated[tuple[Annotated[bytes, bytes_of(32)], ...], list_of(MAX_PATHS)] = ()
    age_ms: Annotated[int, a_number] = 0
    """How long before the message's timestamp the snapshot was taken. Set only for a scheduled send."""

    def to_bytes(self) -> bytes:
        """Encode the snapshot as canonical CBOR. Raises `MalformedEnvelope` if `from_bytes` would reject it."""
        data = dump_plain(self.to_map())
        self.from_bytes(data)
        return data

    @classmethod
    def from_bytes(cls, data: bytes) -> Self:
        """Decode a snapshot, checking its size first. Raises `MalformedEnvelope`."""
        causal = cls.from_map(load_plain(data, what="causal", limit=MAX_CAUSAL, depth=2))
        if len(causal.paths) != len(causal.fingerprints):
            raise MalformedEnvelope("causal: each path needs exactly one fingerprint")
        if len(set(causal.paths)) != len(causal.paths):
            raise MalformedEnvelope("causal: a path appears twice")
        return causal


def read_causal(field: bytes | None) -> Causal | None:
    """Decode a header's `causal` field, or return None if it is absent or invalid."""
    try:
        return Causal.from_bytes(field) if field is not None else None
    except MalformedEnvelope:
        return None
