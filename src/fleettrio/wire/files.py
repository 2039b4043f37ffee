"""Attachments: the `files` header field, and the bodies of CHUNK, WANT and NO_FILES (see `docs/reference/wire.md`).

The header lists the size and SHA-256 of each file, so a message's leaf covers the contents of its files.
"""

import re
import struct
import unicodedata
from collections.abc import Iterable, Sequence
from typing import Annotated, NamedTuple, Self

import msgspec

from fleettrio.errors import MalformedEnvelope
from fleettrio.ids import Gid, MsgId
from fleettrio.wire.records import Body, Record, a_gid, a_msg_id, a_number, a_word, list_of

__all__ = (
    "CHUNK_BYTES",
    "FILES_QUOTA",
    "FILES_UNROUTABLE",
    "FILE_CORRUPT",
    "FILE_MISSING",
    "MAX_FILES",
    "MAX_FILE_BYTES",
    "MAX_NAME",
    "OMISSIONS",
    "PUSH_BYTES",
    "WINDOW_CHUNKS",
    "AttachedFile",
    "Chunk",
    "ChunkRange",
    "Content",
    "NoFiles",
    "Want",
    "contents_of",
    "decode_files",
    "encode_files",
    "is_file_name",
    "safe_names",
    "total_size",
)

CHUNK_BYTES = 128 * 1024
MAX_FILES = 16
MAX_NAME = 100
MAX_FILE_BYTES = 16 * 1024**3
PUSH_BYTES = 16 * 1024 * 1024
"""The bytes of files that one host sends to another without being asked."""
WINDOW_CHUNKS = 128
"""The number of chunks that a host may have requested from another."""
OMISSIONS = "work-omissions.txt"
"""The name of the attachment that lists what a message's git work leaves out."""

# The reasons for which a recipient's host fails a message because of its files.
FILES_QUOTA, FILES_UNROUTABLE = "files-quota", "files-unroutable"
FILE_CORRUPT, FILE_MISSING = "file-corrupt", "file-missing"

_NAME = re.compile(rf"[A-Za-z0-9_][A-Za-z0-9._-]{{0,{MAX_NAME - 1}}}")
_ENTRY = struct.Struct(">32sQB")
_CHUNK = struct.Struct(">32sQI")


class Content(NamedTuple):
    """Identifies the bytes of a file."""

    digest: bytes
    """The SHA-256."""
    size: int

    @property
    def chunk_count(self) -> int:
        return -(-self.size // CHUNK_BYTES)

    def chunk_size(self, index: int) -> int:
        return min(CHUNK_BYTES, self.size - index * CHUNK_BYTES)

    def size_of(self, chunks: int) -> int:
        """Return the size of the chunks whose bits are set."""
        last = self.chunk_count - 1
        return chunks and chunks.bit_count() * CHUNK_BYTES - (chunks >> last) * (CHUNK_BYTES - self.chunk_size(last))


class AttachedFile(NamedTuple):
    """One entry of the `files` field."""

    name: str
    content: Content


def is_file_name(name: str) -> bool:
    """Return whether a header may list this name. `wire.file_names` encodes all others."""
    return _NAME.fullmatch(name) is not None


def safe_names(names: Iterable[str]) -> list[str]:
    """Rewrite names so that they are valid and differ in more than case. Extensions are kept.

    This is a stable import. fleettrio itself uses `wire.file_names`, which keeps the letters of any script.
    """
    taken: dict[str, str] = {}
    for name in names:
        letters = "".join(char for char in unicodedata.normalize("NFKD", name) if not unicodedata.combining(char))
        safe = re.sub(r"^[.-]|[^A-Za-z0-9._-]+", "_", letters.rpartition("/")[2]) or "file"
        match = re.search(r"(?<=.)(\.tar)?\.[^.]{1,10}$", safe)
        stem, extension = (safe[: match.start()], match[0]) if match else (safe, "")
        for number in range(1, len(taken) + 2):
            ending = extension if number == 1 else f"-{number}{extension}"
            if (safe := stem[: MAX_NAME - len(ending)] + ending).lower() not in taken:
                break
        taken[safe.lower()] = safe
    return [*taken.values()]


def encode_files(files: Sequence[AttachedFile]) -> bytes:
    """Encode the `files` field. Raises `MalformedEnvelope` if `decode_files` would reject it."""
    names = [file.name.encode()[: MAX_NAME + 1] for file in files]
    field = b"".join(_ENTRY.pack(*file.content, len(name)) + name for file, name in zip(files, names, strict=True))
    decode_files(field)
    return field


def decode_files(field: bytes) -> list[AttachedFile]:
    """Decode the `files` field. The error goes to the sender unencrypted, so it never quotes a name."""
    files: list[AttachedFile] = []
    at = 0
    while at < len(field):
        name_at = at + _ENTRY.size
        if name_at > len(field) or name_at + field[name_at - 1] > len(field):
            raise MalformedEnvelope("files: the last entry is cut off")
        digest, size, length = _ENTRY.unpack_from(field, at)
        at = name_at + length
        files.append(AttachedFile(field[name_at:at].decode("latin-1"), Content(digest, size)))
        if not is_file_name(files[-1].name):
            raise MalformedEnvelope(f"files: file {len(files)} has an invalid name")
        if size > MAX_FILE_BYTES:
            raise MalformedEnvelope(f"files: file {len(files)} is larger than {MAX_FILE_BYTES >> 30} GiB")
    if len(files) > MAX_FILES:
        raise MalformedEnvelope(f"files: there are more than {MAX_FILES}")
    if len({file.name.lower() for file in files}) < len(files):
        raise MalformedEnvelope("files: two have the same name")
    return files


def contents_of(field: bytes) -> list[Content]:
    """Return the distinct contents in a `files` field, in order."""
    return [*dict.fromkeys(file.content for file in decode_files(field))]


def total_size(field: bytes) -> int:
    """Return the number of bytes that a `files` field takes to transfer."""
    return sum(content.size for content in contents_of(field))


class Chunk(msgspec.Struct, frozen=True, gc=False):
    """The body of CHUNK. It names no message, so it can be stored before its message arrives."""

    content: Content
    index: int
    data: bytes

    def to_bytes(self) -> bytes:
        return _CHUNK.pack(*self.content, self.index) + self.data

    @classmethod
    def from_bytes(cls, body: bytes) -> Self:
        """Decode a body. Raises `MalformedEnvelope`."""
        if len(body) > _CHUNK.size:
            digest, size, index = _CHUNK.unpack_from(body)
            content, data = Content(digest, size), body[_CHUNK.size :]
            if size <= MAX_FILE_BYTES and len(data) == content.chunk_size(index):
                return cls(content, index, data)
        raise MalformedEnvelope("body: the chunk does not fit the size of its file")


class ChunkRange(Record, frozen=True, kw_only=True):
    """Consecutive chunks. `file` counts the message's distinct contents from 0."""

    file: Annotated[int, a_number]
    first: Annotated[int, a_number]
    count: Annotated[int, a_number]


class Want(Body, frozen=True, kw_only=True):
    """The body of WANT: a request for chunks of one message's files. Without `ranges`, the files are complete."""

    msg_id: Annotated[MsgId, a_msg_id]
    gid: Annotated[Gid, a_gid]
    received: Annotated[int, a_number]
    """The bytes that have been stored so far."""
    ranges: Annotated[tuple[ChunkRange, ...], list_of(WINDOW_CHUNKS)] = ()


class NoFiles(Body, frozen=True, kw_only=True):
    """The body of NO_FILES: the files of a message cannot be sent, so its recipient's host fails it with `reason`."""

    msg_id: Annotated[MsgId, a_msg_id]
    gid: Annotated[Gid, a_gid]
    reason: Annotated[str, a_word]
