"""Upload files to attach, and download the attachments of a message.

The daemon never opens a path that a caller names. Clients read and write files with their own permissions.
"""

from typing import Annotated

import msgspec
from msgspec import Meta

from fleettrio.schema.base import Line, Methods, Path

__all__ = (
    "METHODS",
    "PIECE_BYTES",
    "Attachment",
    "Attachments",
    "Download",
    "Downloaded",
    "FileList",
    "FileView",
    "FilesOf",
    "FilesPruned",
    "PruneFiles",
    "Upload",
    "Uploaded",
)

PIECE_BYTES = 512 * 1024
"""The most that one call uploads or downloads."""
_Size = Annotated[int, Meta(ge=0, le=2**53)]


class Upload(msgspec.Struct, forbid_unknown_fields=True, kw_only=True):
    """Upload the next piece of a file. Call this on one connection until the result has a `handle`.

    A connection uploads one file at a time, and a call with `offset` 0 starts a new one. Each call has the same `size`.
    """

    size: _Size
    """The size of the whole file."""
    offset: _Size = 0
    """The number of bytes uploaded so far."""
    data: Annotated[bytes, Meta(max_length=PIECE_BYTES)]
    """At most 512 KiB."""
    total: _Size = 0
    """The size of all files of the message, so that one that is too large is refused at the first call."""


class Uploaded(msgspec.Struct):
    """The progress of an upload."""

    handle: str
    """Empty until the last piece is stored. It can then be attached for a day, any number of times."""


class Attachment(msgspec.Struct, forbid_unknown_fields=True):
    """An uploaded file to send with a message."""

    handle: Line
    name: Path
    """In any script. Only the last part of a path counts, and a very long name is shortened."""


Attachments = Annotated[list[Attachment], Meta(max_length=16)]


class FileView(msgspec.Struct):
    """A file that is attached to a message."""

    name: str
    """The name under which to save it, which is safe and unique in its message."""
    size: int
    sha256: str
    original: str = ""
    """The name that its sender gave it, if that differs. It is safe only to display."""


class FilesOf(msgspec.Struct, forbid_unknown_fields=True):
    """List the attachments of a message that the caller sent or received."""

    id: Line


class FileList(msgspec.Struct):
    """The attachments of a message, and the progress of their transfer."""

    msg_id: str
    short: str
    """The short form of the id."""
    files: list[FileView]
    total: int
    """The number of bytes to transfer. Identical files count once."""
    transferred: int
    """The bytes that this host has received or, for a sent message, that have left it."""
    is_transferring: bool
    """Whether the message is still open and `transferred` is below `total`."""


class Download(msgspec.Struct, forbid_unknown_fields=True):
    """Read the next piece of an attachment. Only its sender, its recipient and the operator may."""

    id: Line
    name: Line
    offset: _Size = 0


class Downloaded(msgspec.Struct):
    """A piece of an attachment."""

    data: bytes
    """At most 512 KiB; empty at the end of the file."""


class PruneFiles(msgspec.Struct, forbid_unknown_fields=True):
    """Count this host's stored attachments that no open message or task needs. Only the operator may."""

    take: bool = False
    """Delete them."""


class FilesPruned(msgspec.Struct):
    """The files that were deleted or, without `take`, would be."""

    count: int
    size: int
    kept: int
    """The size of the other files."""
    limit: int
    """`[files] store_bytes`."""
    is_deleted: bool


METHODS: Methods = {
    "upload": (Upload, Uploaded),
    "files": (FilesOf, FileList),
    "download": (Download, Downloaded),
    "files.prune": (PruneFiles, FilesPruned),
}
