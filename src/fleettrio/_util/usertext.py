"""Read text that people have typed, pasted or saved with an editor."""

import codecs
import re
import unicodedata
from typing import Any

from fleettrio.errors import FleetTrioError

_MARKS = (
    (codecs.BOM_UTF8, "utf-8-sig"),
    (codecs.BOM_UTF32_LE, "utf-32"),  # it begins with the mark of UTF-16
    (codecs.BOM_UTF32_BE, "utf-32"),
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
)
_INVISIBLE = frozenset({"Zs", "Zl", "Zp", "Cf", "Cc"})
"""The Unicode categories of separators, format characters and control characters."""
_QUOTES = "‘’‚‛“”„‟«»"


class UnreadableText(FleetTrioError, ValueError):
    """A file's encoding or syntax is wrong. The message names the line and the remedy, but not the file."""


def encoding_of(data: bytes) -> str:
    """Return the codec that reads and writes the byte order mark with which `data` starts, or "utf-8" without one."""
    return next((name for mark, name in _MARKS if data.startswith(mark)), "utf-8")


def decode_text(data: bytes) -> str:
    """Decode UTF-8, or UTF-16 or UTF-32 with a byte order mark, which is dropped. Raise `UnreadableText` otherwise."""
    try:
        return data.decode(encoding_of(data))
    except UnicodeDecodeError as error:
        line = error.object.count(b"\n", 0, error.start) + 1
        raise UnreadableText(f"line {line} is not UTF-8; save the file as UTF-8") from None


def decode_lenient(data: bytes) -> str:
    """Decode text of which only the ASCII parts matter, such as a mail with a key line. Any encoding is accepted."""
    try:
        text = decode_text(data)
    except UnreadableText:
        text = data.decode("latin-1")
    return text.replace("\0", "")  # UTF-16 without a byte order mark


def escaped(text: str) -> str:
    """Return `text` with each unprintable character replaced by its escape sequence."""
    return "".join(char if char.isprintable() else ascii(char)[1:-1] for char in text)


def parse_toml(text: str) -> dict[str, Any]:
    """Parse TOML. Raise `UnreadableText`, naming the character if the error is one that an editor does not show."""
    import tomllib  # not at start-up: most users of this module read no TOML

    try:
        return tomllib.loads(text)
    except RecursionError:
        raise UnreadableText("not valid TOML: it is nested too deeply") from None
    except tomllib.TOMLDecodeError as error:
        raise UnreadableText(f"not valid TOML: {error}{_hidden_cause(text, str(error))}") from None


def _hidden_cause(text: str, message: str) -> str:
    """Return a suffix for a `tomllib` error that names the nearest misleading character on its line, or ""."""
    if "\0" in text:
        return "; it has NUL bytes, as UTF-16 does: save the file as UTF-8"
    lines = text.replace("\r\n", "\n").split("\n")
    place = re.search(r"\(at line (\d+), column (\d+)\)\Z", message)
    before = lines[int(place[1]) - 1][: int(place[2])] if place else lines[-1]
    if before.lstrip() == "`":
        return "; remove the Markdown code fence"
    for character in reversed(before):
        if character == "\r":
            return "; the line ends with a lone carriage return: save the file with LF line endings"
        if character in _QUOTES:
            return f"; replace {character_name(character)} with a straight quote"
        if first_invisible(character):
            return f"; delete {character_name(character)}, or replace it with a plain space"
    return ""


def first_invisible(text: str) -> str:
    """Return the first character that looks like a space or like nothing, other than ASCII white space, or ""."""
    return next((c for c in text if c not in " \t\r\n" and unicodedata.category(c) in _INVISIBLE), "")


def strip_invisible(text: str) -> str:
    """Remove white space and invisible characters from both ends."""
    return text.strip("".join(c for c in set(text) if unicodedata.category(c) in _INVISIBLE))


def character_name(character: str) -> str:
    """Name a character for an error message, for example `U+00A0 (no-break space)`."""
    return f"U+{ord(character):04X} ({unicodedata.name(character, 'control character').lower()})"
