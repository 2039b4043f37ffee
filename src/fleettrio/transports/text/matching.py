"""Compare a search with a text as a reader would.

The history's index stores the results of `fold`, so a change to that needs a store migration that empties the index.
"""

import bisect
import re
import unicodedata
from collections.abc import Collection

from fleettrio.transports.text.sanitise import BODY_MARK, INVISIBLE, REMOVED, REMOVED_ASTRAL

_CONTROLS = bytes([*range(0x09), *range(0x0E, 0x20), 0x7F])
_TYPED = {
    "'": "\u2018\u2019\u201a\u201b\u2039\u203a\u2032\u2035\u02b9\u02bb\u02bc\xb4",
    '"': "\u201c\u201d\u201e\u201f\xab\xbb\u2033\u2036\u02ba\u301d\u301e\u301f",
    "-": "\u2010\u2011\u2012\u2013\u2014\u2015\u2212\ufe58",
    " ": "\v\f\x85\u1680\u2028\u2029" + BODY_MARK.strip(),  # the mark comes along when lines are copied
    "/": "\u2044\u2215",
    "i": "\u0130\u0131",  # Turkish pairs the capital and small letters differently
}
"""The characters that each key of a keyboard stands for."""
_KEYS = {character: key for key, characters in _TYPED.items() for character in characters} | {"\r": "\n"}
_UNSPACED = "\u3001-\u30ff\u3400-\u9fff"
"""Chinese and Japanese, in which a line can break inside a word."""
# `re` compiles these on first use, which keeps them out of the daemon's start-up.
_REPLACED = f"[{''.join(_KEYS)}{INVISIBLE}{REMOVED}{REMOVED_ASTRAL}]"
_BREAK = f"\n(?<=[{_UNSPACED}]\n)\n?[ \t]*(?=[{_UNSPACED}])"
_TERM = rb"""(?s)(["'])\s*(\S.*?)\1(?!\S)|(\S+)"""


def fold(text: bytes) -> bytes:
    """Remove the differences that a search ignores.

    These are case, character width, Unicode composition, typographic punctuation and invisible characters. Binary data,
    which has a NUL byte and is not UTF-8, has no words.
    """
    if text.isascii():
        return text.lower().translate(None, _CONTROLS)
    try:
        decoded = text.decode(errors="strict" if b"\0" in text else "replace")
    except UnicodeDecodeError:
        return b""
    typed = re.sub(_REPLACED, lambda found: _KEYS.get(found[0], ""), decoded)
    folded = unicodedata.normalize("NFKC", typed).casefold().replace("i\u0307", "i")
    return re.sub(_BREAK, "", unicodedata.normalize("NFC", folded.replace("\u2044", "/"))).encode()


def terms_of(search: str) -> list[bytes]:
    """Return the folded words and quoted phrases of a search. A quote that encloses no whole words is plain text."""
    return [b" ".join((phrase or word).split()) for _, phrase, word in re.findall(_TERM, fold(search.encode()))]


def contains_all(folded: bytes, terms: Collection[bytes]) -> bool:
    """Return whether a folded text has every term. Any white space may separate the words of a phrase."""
    if any(b" " in term for term in terms):
        folded = b" ".join(folded.split())
    return all(map(folded.__contains__, terms))


def locate(text: str, search: str) -> int:
    """Return the offset in `text` at which the first term of `search` starts, or 0 if it has none."""
    words = b"".join(terms_of(search)[:1]).split()
    if not (found := re.search(rb"\s+".join(map(re.escape, words)), fold(text.encode()))):
        return 0
    return bisect.bisect(range(1, len(text)), found.start(), key=lambda end: len(fold(text[:end].encode())))
