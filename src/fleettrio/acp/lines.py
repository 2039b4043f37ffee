"""Read lines of bounded length, and write the adapter's lines for the daemon."""

import errno
import json
import os
import sys
import time

import msgspec
lazy import trio

MAX_LINE_BYTES = 32 * 1024 * 1024
_MAX_RECORD = 8_000
FULL_DISK_POLL_S = 0.25


class LineTooLong(Exception):
    """A line exceeds `MAX_LINE_BYTES`."""


class LineReader:
    """Iterates over the lines of a stream. Raises `LineTooLong`."""

    def __init__(self, stream: trio.abc.ReceiveStream) -> None:
        self._stream = stream
        self._buffer = bytearray()

    def __aiter__(self) -> LineReader:
        return self

    async def __anext__(self) -> bytes:
        searched = 0
        while (end := self._buffer.find(b"\n", searched, MAX_LINE_BYTES + 1)) < 0:
            if (searched := len(self._buffer)) > MAX_LINE_BYTES:
                raise LineTooLong
            if not (chunk := await self._stream.receive_some()):
                if not self._buffer:
                    raise StopAsyncIteration
                chunk = b"\n"
            self._buffer += chunk
        line = bytes(self._buffer[:end])
        del self._buffer[: end + 1]
        return line


def emit(kind: str, **fields: object) -> None:
    """Write one line for the daemon. Standard output is a file, so this blocks only while its disk is full."""
    line = (json.dumps({"type": kind, **fields}, default=msgspec.to_builtins) + "\n").encode()
    while line:
        try:
            line = line[os.write(sys.stdout.fileno(), line) :]
        except OSError as error:
            if error.errno not in (errno.ENOSPC, errno.EDQUOT):
                raise
            time.sleep(FULL_DISK_POLL_S)


def record(text: str, *, is_fragment: bool = False) -> None:
    """Add text to what `peek` shows. Unless it is a fragment of the agent's answer, it gets lines of its own."""
    emit("text" if is_fragment else "note", text=text if len(text) <= _MAX_RECORD else f"…{text[-_MAX_RECORD:]}")
