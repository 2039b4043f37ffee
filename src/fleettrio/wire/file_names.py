"""The names of attachments: as their sender gave them, as the header lists them, and as they are saved.

Every release refuses a header with a name that is not plain ASCII (`wire.files.is_file_name`), so any other name is
listed as `ft--PUNYCODE.EXTENSION`. Release 0.3 saves the file under that name, and later ones decode it.

Invariants, which hold whatever a header lists:
1. An *original* name has no control, bidirectional or hidden character, so it is safe to display.
2. A *saved* name also stays in its folder, is not hidden, an option or a device, and is safe between double quotes.
3. The saved names of a message differ in more than case, and each has at most 255 bytes.
"""

import contextlib
import re
import unicodedata
from collections.abc import Iterable
from typing import NamedTuple

from fleettrio.wire.files import MAX_NAME, Content, decode_files, is_file_name

__all__ = ("NamedFile", "is_safe_name", "label", "listed_names", "named_files", "saved_names")

_MAX_BYTES = 255
_AS_NON_BASIC = str.maketrans(" !\"#$%&'()*+,:;<=>?@[\\]^`{|}~", "".join(map(chr, range(0x80, 0x9D))))
"""Punycode copies ASCII, so the characters that a header forbids take the place of C1 controls."""
_AS_BASIC = {code: char for char, code in _AS_NON_BASIC.items()}
_ENCODED = r"ft[0-9]*--((?:.*-)?[a-z0-9]*)((?:\.[A-Za-z0-9]+)*)"
_EXTENSION = r"(?s)(.+?)((?:\.tar)?\.[A-Za-z0-9]{1,10})"
_JOINERS = "\u180b-\u180d\u180f\u200c\u200d\ufe00-\ufe0f\U000e0100-\U000e01ef"
_BLANKS = "\u034f\u115f\u1160\u17b4\u17b5\u2065\u2800\u3164\uffa0\ufff0-\ufff8\ufffe\uffff\U000e0000-\U000e0fff"
_HIDDEN = rf"(?<![^\0-/:-\x7f\ufffd])[{_JOINERS}]+|(?<=[{_JOINERS}]{{2}})[{_JOINERS}]+|(?![{_JOINERS}])[{_BLANKS}]"
"""Scripts and emoji need joiners, but only one or two, and not after a Latin letter or a dot."""
_UNSAFE = r"""(?ix) [\ufffd"$`\\!;&|<>*?:]+ | \A[-.~ ] | [. ]\Z | \A(?=(?:con|prn|aux|nul|(?:com|lpt)\d)[ ]*(\.|\Z))"""


class NamedFile(NamedTuple):
    """An entry of the `files` field, with its name decoded."""

    name: str
    """The name under which it is saved."""
    original: str
    """Empty if it is the same as `name`."""
    content: Content


def listed_names(names: Iterable[str]) -> list[str]:
    """Return the names that a header lists for these. One that does not fit loses its middle."""
    taken: dict[str, str] = {}
    for number, name in enumerate(map(_displayable, names), 1):
        listed = name if is_file_name(name) and not re.fullmatch(_ENCODED, name) else _encode(name, "ft--")
        if listed.lower() in taken:
            listed = _encode(name, f"ft{number}--")
        taken[listed.lower()] = listed
    return [*taken.values()]


def saved_names(listed: Iterable[str]) -> list[str]:
    """Return the names under which the files that a header lists are saved. Extensions are kept."""
    taken: dict[str, str] = {}
    for name in map(_original, listed):
        stem, extension = _split(name)
        for number in range(1, len(taken) + 2):
            ending = extension if number == 1 else f"-{number}{extension}"
            start = stem.encode()[: _MAX_BYTES - 1 - len(ending)].decode(errors="ignore")
            saved = _displayable(re.sub(_UNSAFE, "_", start + ending)).replace("\ufffd", "_")
            if (key := unicodedata.normalize("NFD", saved.upper().casefold())) not in taken:
                break
        taken[key] = saved
    return [*taken.values()]


def named_files(field: bytes) -> list[NamedFile]:
    """Decode a `files` field for display."""
    files = decode_files(field)
    named = zip(saved_names(file.name for file in files), files, strict=True)
    return [
        NamedFile(name, "" if (original := _original(file.name)) == name else original, file.content)
        for name, file in named
    ]


def label(name: str, original: str) -> str:
    """Name a file for a reader."""
    return f"{original} saved as {name}" if original else name


def is_safe_name(name: str) -> bool:
    """Return whether a file may be saved under the name that a daemon of any release reports."""
    return is_file_name(name) or (name == _displayable(name) and not re.search(_UNSAFE, name))


def _displayable(name: str) -> str:
    """Return the last part of a path, composed, with plain spaces, and with U+FFFD for what a reader cannot see."""

    def visible(char: str) -> str:
        category = unicodedata.category(char)
        is_control = category in ("Cc", "Cf", "Cs", "Zl", "Zp") and char not in "\u200c\u200d"
        return "\ufffd" if is_control else " " if category == "Zs" else char

    if is_file_name(name):
        return name
    text = "".join(map(visible, unicodedata.normalize("NFC", name.rpartition("/")[2])))
    return re.sub("([ \ufffd])\\1+", r"\1", re.sub(_HIDDEN, "\ufffd", text)) or "file"


def _split(name: str) -> tuple[str, str]:
    match = re.fullmatch(_EXTENSION, name)
    return (match[1], match[2]) if match else (name, "")


def _encode(name: str, prefix: str) -> str:
    whole, extension = _split(name)
    stem, kept = whole[:MAX_NAME], min(len(whole), MAX_NAME)
    while len(listed := prefix + _punycode(stem) + extension) > MAX_NAME:
        kept -= 1 + (len(listed) - MAX_NAME) // 8
        stem = f"{whole[: kept - kept // 3]}…{whole[len(whole) - kept // 3 :]}"
    return listed


def _punycode(text: str) -> str:
    return text.translate(_AS_NON_BASIC).encode("punycode").decode()


def _original(listed: str) -> str:
    if match := re.fullmatch(_ENCODED, listed):
        with contextlib.suppress(UnicodeError):
            return _displayable(match[1].encode().decode("punycode").translate(_AS_BASIC) + match[2])
    return listed
