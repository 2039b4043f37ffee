"""Files that are still being written: by a local client in order, or by another host in any order. Methods block."""

import hashlib
import os
from collections.abc import Sequence
from pathlib import Path

from fleettrio._util.files import flush_to_disk
from fleettrio.wire.files import CHUNK_BYTES, Chunk, Content

_STORED = b"\x01"
_AS_BITS = b"1" + b"0" + b"1" * 254


class Upload:
    """A file from a local client."""

    def __init__(self, path: Path, size: int) -> None:
        self.path = path
        self.size = size
        self.written = 0
        self._hash = hashlib.sha256()

    @property
    def content(self) -> Content:
        return Content(self._hash.digest(), self.written)

    def append(self, data: bytes) -> None:
        """Write the next piece. The last one makes the file durable."""
        with open(os.open(self.path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600), "wb") as file:
            file.write(data)
            file.flush()
            if self.written + len(data) == self.size:
                flush_to_disk(file.fileno())
        self._hash.update(data)
        self.written += len(data)


def write_chunks(path: Path, content: Content, chunks: Sequence[Chunk]) -> None:
    """Write each chunk at its offset, and mark it as stored in a map that follows the file's last byte.

    The marks are written after the flush, so a power failure can lose a mark but cannot leave a false one.
    """
    with open(os.open(path, os.O_RDWR | os.O_CREAT, 0o600), "r+b") as file:
        for chunk in chunks:
            file.seek(chunk.index * CHUNK_BYTES)
            file.write(chunk.data)
        file.flush()
        flush_to_disk(file.fileno())
        for chunk in chunks:
            os.pwrite(file.fileno(), _STORED, content.size + chunk.index)


def read_missing(path: Path, content: Content) -> int:
    """Return a bit for each chunk that the file's map does not mark."""
    with path.open("rb") as file:
        file.seek(content.size)
        marks = file.read(content.chunk_count).ljust(content.chunk_count, b"\0")
    return int(marks.translate(_AS_BITS)[::-1] or b"0", 2)


def matches_hash(path: Path, content: Content) -> bool:
    found, left = hashlib.sha256(), content.size
    with path.open("rb") as file:
        while piece := file.read(min(left, 8 * CHUNK_BYTES)):
            found.update(piece)
            left -= len(piece)
    return found.digest() == content.digest
