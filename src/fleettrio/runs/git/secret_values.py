"""Read the names and values in a file of settings or keys, or in a variable, and return the secrets among them.

One grammar of lines covers dotenv, shell, JSON, YAML, TOML, INI, XML, netrc, pgpass, PEM and a bare token.
"""

import contextlib
import json
import os
import re
from collections.abc import Iterable, Iterator
from pathlib import Path
from urllib.parse import unquote

from fleettrio.git.likely_secrets import SHORTEST, is_secret

_Named = Iterator[tuple[str, str]]

_MAX_LENGTH = 1_024
"""A longer value counts as several, because a search in pieces repeats as much as the longest."""
_BUDGET = 2**18
_CREDENTIAL_WORDS = (b"pass", b"pwd", b"secret", b"token", b"key", b"webhook")
_MAX_NESTING = 3
_SCHEME = r"[A-Za-z][\w+.:-]{0,40}://"
_PREFIX = re.compile(r"(?P<comment>(?:[#;]+|//\s)\s*)?(?:(?:-|export|set|readonly|declare -x)\s+)*")
_ASSIGNMENT = re.compile(rf"""(?!{_SCHEME})(?:[\w./:@\[\]-]+\s*=|[\w./-]+:(?!\S)|(["'])[^"']*\1\s*[=:])\s*(.*)""")
_BASE64 = re.compile(r"(?=.*[a-z])(?=.*[A-Z])(?:[\w+/-]{4})+(?:[\w+/-]{2}==|[\w+/-]{3}=)")
_MARKUP = re.compile(r"\[.*\]|<.*>|.*[{(\[]|[#;].*")
_COMMENT = re.compile(r"\s[#;].*")
_STRING = re.compile(r"""(?:"((?:[^"\\]|\\.)*+)"|'((?:[^']|'')*+)')(\s*[:=])?|\s#.*""")
_FLOW_ITEM = re.compile(r"""(?<=[\s\[{,])[^\s\[\]{},"']*+(?<!:)(?=\s*[\]},])""")
_EMBEDDED = re.compile(
    r"""://[^\s/@:]*+:(?P<password>[^\s/]+)@ | ://(?P<auth>[^\s/@:]++)@ | >([^<>]++)</
    | (?:^|\blogin\s+\S+\s+)password\s+(?P<passwd>[^\s=:]\S*)
    | (?:(?:password|pwd|secret|token|key|sig)=|\b(?:password|bearer|basic)\s+) ([^\s;&,"']+)""",
    re.IGNORECASE | re.VERBOSE,
)
_NAME = re.compile(r"""(?<![\w.-])([\w.-]++)(?:["']?\]?\s*(?:=>|[=:>])\s*|(?<=(?i:bearer))\s+|(?<=(?i:basic))\s+)$""")
_MAX_NAME = 100
_PGPASS = re.compile(r"[^:]+:(?:\d+|\*):[^:]+:[^:]+:(.*)")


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
                values |= secret_values(file.read(), path.stem)
            while partial > 0 and (piece := file.read(_BUDGET) + file.readline(_BUDGET)):
                if _names_credential(piece):
                    chosen = b"\n".join(line for line in piece.split(b"\n") if _names_credential(line))
                    values |= secret_values(chosen)
                    partial -= len(chosen)
    return values


def _names_credential(text: bytes) -> bool:
    return any(map(text.lower().__contains__, _CREDENTIAL_WORDS))


def secret_values(data: bytes, name: str = "") -> set[bytes]:
    """Return the secrets of a private file. `name` is that of a value which is alone in it."""
    text = data.decode("utf-8-sig", "surrogateescape")
    return _secrets(_in_text(text, "" if "\n" in text.strip() else name, _MAX_NESTING), is_private=True)


def values_of_variable(name: str, value: str) -> set[bytes]:
    """Return the secrets of a variable. One with a telling name may hold a whole file, such as a key."""
    named = (*_in_string(value, name, _MAX_NESTING), *_embedded(value))
    return _secrets(named, is_private=is_secret(name, " ".join(value.split())))


def _secrets(named: Iterable[tuple[str, str]], *, is_private: bool) -> set[bytes]:
    values = (value.strip() for name, value in set(named) if is_secret(name, value.strip(), is_private=is_private))
    return {os.fsencode(part) for value in values for part in _parts(value)}


def _parts(value: str) -> list[str]:
    count = -(-len(value) // _MAX_LENGTH)
    return [value[at * len(value) // count : (at + 1) * len(value) // count] for at in range(count)]


def _name_before(line: str, at: int) -> str:
    found = _NAME.search(line, max(0, at - _MAX_NAME), at)
    return found[1] if found else ""


def _embedded(line: str) -> _Named:
    for match in _EMBEDDED.finditer(line):
        group = match.lastindex or 0
        name = match.lastgroup or _name_before(line, match.start(group))
        yield from ((name, match[group]), (name, unquote(match[group])))


def _in_text(text: str, name: str, depth: int) -> _Named:
    for line in map(str.strip, text.split("\n")):
        if len(line) >= SHORTEST and depth:
            yield from _in_line(line, name, depth)


def _in_line(line: str, name: str, depth: int) -> _Named:
    prefix = _PREFIX.match(line)
    assert prefix is not None
    line = line[prefix.end() :]
    assignment = None if _BASE64.fullmatch(line) else _ASSIGNMENT.match(line)
    if prefix["comment"] and not (assignment and "=" in line):  # an assignment may be the previous secret
        return
    yield from _embedded(line)
    value = assignment[2] if assignment else line
    start = len(line) - len(value)
    name = _name_before(line, start) if assignment else name
    for match in _STRING.finditer(line, start):
        if (string := match[1] or match[2]) and not match[3]:
            yield from _in_string(string, _name_before(line, match.start()), depth)
    if value.startswith(("[", "{")) and (assignment or value[0] == "{"):
        value = _STRING.sub("", value)
        yield from ((_name_before(value, item.start()), item[0]) for item in _FLOW_ITEM.finditer(value))
    elif not value.startswith(("#", '"', "'")):
        value = _COMMENT.sub("", value).strip()
        if assignment:
            yield name, value
        elif len(value.split()) == 1 and not _MARKUP.fullmatch(value):
            yield name, value.rstrip("\"',")
            if login := _PGPASS.fullmatch(value):
                yield "password", re.sub(r"\\(.)", r"\1", login[1])
    elif not _STRING.match(value) and value[0] != "#":  # the first line of a longer string
        yield name, value.lstrip("\"'")


def _in_string(string: str, name: str, depth: int) -> _Named:
    """Yield a string as it is written, and as a program gets it. It may hold a whole file, such as a key."""
    yield name, string
    decoded = string.replace("''", "'")
    if "\\" in string:
        with contextlib.suppress(ValueError):
            decoded = json.loads(f'"{string}"').encode(errors="replace").decode()
    if "\n" in decoded or decoded.startswith("{"):
        yield from _in_text(decoded, "", depth - 1)
    else:
        yield name, decoded
