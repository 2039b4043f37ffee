"""Read text that people have typed, pasted or saved with an editor."""

from __future__ import annotations

import codecs
import unicodedata

__all__ = ("UnreadableText", "character_name", "decode_text", "first_invisible", "strip_invisible")

_MARKS = ((codecs.BOM_UTF8, "utf-8-sig"), (codecs.BOM_UTF16_LE, "utf-16"), (codecs.BOM_UTF16_BE, "utf-16"))
_INVISIBLE = frozenset({"Zs", "Zl", "Zp", "Cf", "Cc"})
"""The Unicode categories of separators, format characters and control characters."""


class UnreadableText(ValueError):
    """A file's encoding or syntax is wrong. The message names the line and the remedy, but not the file."""


def decode_text(data: bytes) -> str:
    """Decode UTF-8, or UTF-16 with a byte order mark. The mark is dropped. Raise `UnreadableText` for anything else."""
    encoding = next((name for mark, name in _MARKS if data.startswith(mark)), "utf-8")
    try:
        return data.decode(encoding)
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, error.start) + 1
        raise UnreadableText(f"line {line} is not UTF-8; save the file as UTF-8") from None


def first_invisible(text: str) -> str:
    """Return the first character that looks like a space or like nothing, other than ASCII white space, or ""."""
    return next((c for c in text if c not in " \t\r\n" and unicodedata.category(c) in _INVISIBLE), "")


def strip_invisible(text: str) -> str:
    """Remove white space and invisible characters from both ends."""
    return text.strip("".join(c for c in set(text) if unicodedata.category(c) in _INVISIBLE))


def character_name(character: str) -> str:
    """Name a character for an error message, for example `U+00A0 (no-break space)`."""
    return f"U+{ord(character):04X} ({unicodedata.name(character, 'control character').lower()})"
