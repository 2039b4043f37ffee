"""Keep the end of a program's output as plain text, in bounded memory."""

import re

_CUT = b"[earlier output was cut]\n"
_CUT_WORD = re.compile(rb"\A\S{1,1024}(?=\s)")
"""It may be the end of a secret, which could no longer be recognised and masked."""
_STRING = rb"[\]P_^X][^\x07\x1b\n]*+"
"""A control string, such as a title or a link. One that lacks its terminator ends with its line."""
_SEQUENCE = re.compile(rb"\x1b(?:%b(?:\x07|\x1b\\)?|\[[0-?]*+[ -/]*+[@-~]|[ -/]*+[0-~])?" % _STRING)
_UNFINISHED = re.compile(rb"\x1b(?:%b\x1b?|\[[0-?]*+[ -/]*+|[ -/]*+)\Z" % _STRING)
_TO_FIRST_COLUMN = re.compile(rb"\x1b\[[01]?G")
_MAX_UNFINISHED = 64


class OutputTail:
    """Drops escape sequences, and text that a carriage return overwrites, before it applies its limit in bytes."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._text = b""
        self._unfinished = b""
        self._is_cut = False

    def add(self, chunk: bytes) -> None:
        data = self._unfinished + chunk
        end = found.start() if (found := _UNFINISHED.search(data)) else len(data)
        rest = data[end:]
        self._unfinished = rest if len(rest) <= _MAX_UNFINISHED else rest[:2] + rest[-1:]
        text = self._text + _SEQUENCE.sub(b"", _TO_FIRST_COLUMN.sub(b"\r", data[:end]))
        if b"\r" in text:
            lines = (line.rstrip(b"\r").rpartition(b"\r")[2] for line in text.split(b"\n"))
            text = b"\n".join(lines) + (b"\r" if text.endswith(b"\r") else b"")
        self._is_cut |= len(text) > self._limit
        self._text = text[-self._limit :]

    def text(self, note: str = "") -> str:
        """Return the output followed by `note`, with a mark if its start is missing."""
        data = (self._text.removesuffix(b"\r").decode(errors="replace") + note).encode()
        if self._is_cut or len(data) > self._limit:
            data = _CUT + _CUT_WORD.sub(b"", data[len(_CUT) - self._limit :])
        return data.decode(errors="ignore")
