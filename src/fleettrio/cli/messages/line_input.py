"""Read the lines of a batch, with the same result however an editor has saved them."""

import codecs
import os
import stat
from collections.abc import Callable, Iterator
from typing import BinaryIO

from fleettrio._util.usertext import encoding_of
from fleettrio.cli.common.body import BODY_LIMIT
from fleettrio.cli.common.output import note
from fleettrio.client.connection import REQUEST_LIMIT
from fleettrio.errors import FleetTrioError

Reader = Callable[[BinaryIO], Iterator[list[tuple[int, bytes]]]]
"""Yields the numbered items of a batch, once for each read."""

_CHUNK = 256 * 1024
_ENDLESS = 64 * 1024 * 1024


def read_batches(stream: BinaryIO) -> Iterator[list[tuple[int, bytes]]]:
    """Yield one batch of numbered lines for each read, skipping blank lines. A line ends with LF, CRLF or CR."""
    number, rest, is_after_cr = 0, bytearray(), False
    for chunk in read_chunks(stream):
        data = chunk.removeprefix(b"\n") if is_after_cr else chunk
        is_after_cr = chunk.endswith(b"\r") if chunk else is_after_cr
        *lines, start = data.replace(b"\r\n", b"\n").replace(b"\r", b"\n").split(b"\n")
        if lines:
            lines[0] = bytes(rest) + lines[0]
            rest.clear()
        if lines and not number:
            lines[0] = lines[0].removeprefix(codecs.BOM_UTF8)
        rest += start[: REQUEST_LIMIT - len(rest)]  # bound memory use; a line this long is rejected anyway
        yield [(number + offset, line) for offset, line in enumerate(lines, 1) if line.strip()]
        number += len(lines)


def read_chunks(stream: BinaryIO) -> Iterator[bytes]:
    """Yield the input and a final newline. Stop within a line that seems endless, which is then refused as too long."""
    length = 0
    for chunk in _decoded_chunks(stream):
        yield chunk
        length = 0 if b"\n" in chunk or b"\r" in chunk else length + len(chunk)
        if length > _ENDLESS and not is_file(stream):
            note(f"a line has not ended after {_ENDLESS >> 20} MiB, so the rest of the input is not read")
            yield b"\xff\n"  # not blank, even if the rest of the line is
            return


def _decoded_chunks(stream: BinaryIO) -> Iterator[bytes]:
    """Yield the input and a final newline. UTF-16 with a byte order mark becomes UTF-8, invalid where it was."""
    read = stream.read1  # type: ignore[attr-defined]  # all buffered streams have read1
    data = read(_CHUNK)
    if data in (b"\xff", b"\xfe"):
        data += read(_CHUNK)
    decoder = codecs.getincrementaldecoder("utf-16")("surrogatepass") if encoding_of(data) == "utf-16" else None
    while data:
        yield decoder.decode(data).encode("utf-8", "surrogatepass") if decoder else data
        data = read(_CHUNK)
    yield b"\xff\n" if decoder and decoder.getstate()[0] else b"\n"


def decode_line(line: bytes, limit: int) -> str:
    """Return the text of a line. Raise `ValueError` if it has more than `limit` bytes or is not text."""
    if len(line) > limit:
        raise ValueError(f"the line exceeds {limit} bytes; send its content with `fleettrio send --attach FILE`")
    try:
        if b"\0" not in line:  # as in UTF-16 without a byte order mark
            return line.decode()
    except UnicodeDecodeError:
        pass
    raise ValueError("the line is not UTF-8 text; save the input as UTF-8")


def body_limit() -> int:
    """Return this host's limit on the size of a body."""
    from fleettrio.config.settings import load_config

    try:
        return load_config().limits.body_bytes
    except FleetTrioError, OSError:  # as in a sandbox; the daemon still refuses each line that is too long
        return BODY_LIMIT


def is_file(stream: BinaryIO) -> bool:
    """Return whether the input is a regular file, which can be read twice."""
    try:
        return stat.S_ISREG(os.fstat(stream.fileno()).st_mode)
    except OSError:
        return False


def scan(file: BinaryIO, read: Reader) -> Iterator[tuple[int, bytes]]:
    """Yield the numbered items of a file, and then return to where it was."""
    start = file.tell()
    for lines in read(file):
        yield from lines
    file.seek(start)
