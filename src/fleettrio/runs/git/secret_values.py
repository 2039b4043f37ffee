"""Find the values in a file of settings or keys that could be secrets, without knowing its format.

One grammar of lines covers dotenv, shell, JSON, YAML, TOML, INI, XML, netrc, pgpass, PEM and a bare token.
"""

from __future__ import annotations

import contextlib
import json
import re
from collections.abc import Iterable, Iterator
from pathlib import Path
from urllib.parse import unquote

__all__ = ("secret_values", "values_of_files")

_MIN_LENGTH = 12
_MAX_LENGTH = 1_024
"""A longer value counts as several, because a search in pieces repeats as much as the longest."""
_BUDGET = 2**18
_CREDENTIAL_WORDS = (b"pass", b"pwd", b"secret", b"token", b"key")
_MAX_NESTING = 3
_SCHEME = r"[A-Za-z][\w+.:-]{0,40}://"
_PLAIN = re.compile(
    rf"""{_SCHEME} (?![^\s/@:]*:\S*@) \S*  # a URL without a password
    | \$\w+ | \$\{{\w+\}}                  # a variable
    | -----[A-Z0-9 ]+-----
    | (?s: .*[\0\n].* )                    # not a line of text""",
    re.VERBOSE,
)
_PREFIX = re.compile(r"(?P<comment>(?:[#;]+|//\s)\s*)?(?:(?:-|export|set|readonly|declare -x)\s+)*")
_ASSIGNMENT = re.compile(rf"""(?!{_SCHEME})(?:[\w./:@\[\]-]+\s*=|[\w./-]+:(?!\S)|(["'])[^"']*\1\s*[=:])\s*(.*)""")
_BASE64 = re.compile(r"(?=.*[a-z])(?=.*[A-Z])(?:[\w+/-]{4})+(?:[\w+/-]{2}==|[\w+/-]{3}=)")
_MARKUP = re.compile(r"\[.*\]|<.*>|.*[{(\[]|[#;].*")
_COMMENT = re.compile(r"\s[#;].*")
_STRING = re.compile(r"""(?:"((?:[^"\\]|\\.)*+)"|'((?:[^']|'')*+)')(\s*[:=])?|\s#.*""")
_FLOW_ITEM = re.compile(r"""(?<=[\s\[{,])[^\s\[\]{},"']*+(?<!:)(?=\s*[\]},])""")
_EMBEDDED = re.compile(
    r"""://[^\s/@:]*+:([^\s/]+)@ | ://([^\s/@:]++)@ | >([^<>]++)</
    | (?:(?:password|pwd|secret|token|key|sig)=|\b(?:password|bearer|basic)\s+) ([^\s;&,"']+)""",
    re.IGNORECASE | re.VERBOSE,
)


def values_of_files(files: Iterable[Path]) -> set[bytes]:
    """Return the values of these files, in bounded memory.

    Settings are small, so the smallest files are read in full. In the rest, only lines that name a credential count.
    """
    values: set[bytes] = set()
    whole = _BUDGET
    partial = _BUDGET
    for size, path in sorted((path.stat().st_size, path) for path in files):
        with path.open("rb") as file:
            if b"\0" in file.peek():
                continue
            if (whole := whole - size) >= 0:
                values |= secret_values(file.read())
            while partial > 0 and (piece := file.read(_BUDGET) + file.readline(_BUDGET)):
                if _names_credential(piece):
                    chosen = b"\n".join(line for line in piece.split(b"\n") if _names_credential(line))
                    values |= secret_values(chosen)
                    partial -= len(chosen)
    return values


def _names_credential(text: bytes) -> bool:
    return any(map(text.lower().__contains__, _CREDENTIAL_WORDS))


def secret_values(data: bytes) -> set[bytes]:
    """Return each value or key line that is long enough, and is neither a word nor a URL without a password."""
    found = {value.strip() for value in _in_text(data.decode("utf-8-sig", "surrogateescape"), _MAX_NESTING)}
    values = (value for value in found if len(value) >= _MIN_LENGTH and not value.isalpha())
    parts = (part for value in values if not _PLAIN.fullmatch(value) for part in _parts(value))
    return {part.encode(errors="surrogateescape") for part in parts}


def _parts(value: str) -> list[str]:
    count = -(-len(value) // _MAX_LENGTH)
    return [value[at * len(value) // count : (at + 1) * len(value) // count] for at in range(count)]


def _in_text(text: str, depth: int) -> Iterator[str]:
    for line in map(str.strip, text.split("\n")):
        if len(line) >= _MIN_LENGTH and depth:
            yield from _in_line(line, depth)


def _in_line(line: str, depth: int) -> Iterator[str]:
    prefix = _PREFIX.match(line)
    assert prefix is not None
    line = line[prefix.end() :]
    assignment = None if _BASE64.fullmatch(line) else _ASSIGNMENT.match(line)
    if prefix["comment"] and not (assignment and "=" in line):  # an assignment may be the previous secret
        return
    for match in _EMBEDDED.finditer(line):
        part = match[match.lastindex or 0]
        yield from (part, unquote(part))
    value = assignment[2] if assignment else line
    for match in _STRING.finditer(value):
        if (string := match[1] or match[2]) and not match[3]:
            yield from _in_string(string, depth)
    if value.startswith(("[", "{")) and (assignment or value[0] == "{"):
        yield from _FLOW_ITEM.findall(_STRING.sub("", value))
    elif not value.startswith(("#", '"', "'")):
        value = _COMMENT.sub("", value).strip()
        if assignment:
            yield value
        elif len(value.split()) == 1 and not _MARKUP.fullmatch(value):
            yield value.rstrip("\"',")
            if "://" not in value:
                yield re.sub(r"\\(.)", r"\1", value.split(":", 4)[-1])  # the password of a pgpass line
    elif not _STRING.match(value) and value[0] != "#":  # the first line of a longer string
        yield value.lstrip("\"'")


def _in_string(string: str, depth: int) -> Iterator[str]:
    """Yield a string as it is written, and as a program gets it. It may hold a whole file, such as a key."""
    yield string
    decoded = string.replace("''", "'")
    if "\\" in string:
        with contextlib.suppress(ValueError):
            decoded = json.loads(f'"{string}"').encode(errors="replace").decode()
    if "\n" in decoded or decoded.startswith("{"):
        yield from _in_text(decoded, depth - 1)
    else:
        yield decoded
