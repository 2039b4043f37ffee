"""Read the names and values in a file of settings or keys, or in a variable, and return the secrets among them.

One grammar of lines covers dotenv, shell, JSON, YAML, TOML, INI, XML, netrc, pgpass, PEM and a bare token.
"""

import contextlib
import json
import os
import re
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import NamedTuple
from urllib.parse import unquote

from fleettrio.git.likely_secrets import LONG, SHORTEST, is_secret
from fleettrio.git.value_shapes import is_random, words_of

type Origins = dict[bytes, str]
"""For each secret, where it comes from, such as `DB_PASSWORD in .env`."""


class _Value(NamedTuple):
    name: str
    text: str
    variable: str = ""
    """The setting of which it is a part, as a password is of a URL."""


_Named = Iterator[_Value]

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
    r"""://(?P<user>[^\s/@:]*+):(?P<password>[^\s/]+)@ | ://(?P<token>[^\s/@:]++)@ | >([^<>]++)</
    | (?:^(?:default\s+)?|\b(?:login\s+(?P<login>\S+)|(?:machine|account)\s+\S+)\s+)
      password\s+"?(?P<passwd>(?<=")[^"]+|[^\s=:]\S*)
    | (?:(?:password|pwd|secret|token|key|sig)=(?!(?:bearer|basic)\s)|\b(?:password|bearer|basic)\s+)
      ((?:<[^<>]*>|[^\s;&,"'])+)""",
    re.IGNORECASE | re.VERBOSE,
)
_NEXT_WORD = re.compile(r" +[\w<$][^\s=]*(?!\S)")
_NAME = re.compile(r"""(?<![\w.-])([\w.-]++)(?:["']?\]?\s*(?:=>|[=:>])\s*|(?<=(?i:bearer))\s+|(?<=(?i:basic))\s+)$""")
_MAX_NAME = 100
_PGPASS = re.compile(r"[^\s:=]+:(?:\d+|\*):(?P<database>[^\s:]+):(?P<user>[^\s:]+):(?P<password>.+)")
_NETRC_LOGIN = re.compile(r"(?:machine\s+\S+\s+)?login\s+(\S+)")
_NAMES_ACCOUNT = re.compile(r"(?!.*(?:pass|pwd|secret|token|key)).*\b(?:user|username|login|database|db|db name)")
_XML_COMMENT = re.compile(r"<!--.*?(?:-->|\Z)", re.DOTALL)
_ALIASES = re.compile(r"(?m)^[ \t]*alias[ \t][^=\n]*=|^\[alias\]\s*\n(?:(?![ \t]*\[).*\n?)*")
_COMMAND = re.compile(r"\$[({]|^\$'|^\$[A-Za-z_]+$|`.*`|^!.* | --?[a-z]| [|&]|\{(?:env|file):")
"""Shell code, or a reference as opencode writes it. That computes a secret, and is none."""
_LONG_WORD = re.compile(r"[\w-]{20,}")
_OF_LOGIN = re.compile(r'"(access|refresh|key)"(?=\s*:)')
"""What opencode calls its tokens. In other files, these names are settings."""


def values_of_files(folder: Path, names: Iterable[str]) -> Origins:
    """Return the secrets of these private files, in bounded memory.

    Settings are small, so the smallest files are read in full. In the rest, only lines that name a credential count.
    """
    values: Origins = {}
    whole = _BUDGET
    partial = _BUDGET
    for size, name in sorted(((folder / name).stat().st_size, name) for name in names):
        with (folder / name).open("rb") as file:
            if b"\0" in file.peek():
                continue
            if (whole := whole - size) >= 0:
                values |= secret_values(file.read(), name)
            while partial > 0 and (piece := file.read(_BUDGET) + file.readline(_BUDGET)):
                if _names_credential(piece):
                    chosen = b"\n".join(line for line in piece.split(b"\n") if _names_credential(line))
                    values |= secret_values(chosen, name)
                    partial -= len(chosen)
    return values


def _names_credential(text: bytes) -> bool:
    return any(map(text.lower().__contains__, _CREDENTIAL_WORDS))


def secret_values(data: bytes, file: str) -> Origins:
    """Return the secrets of a private file."""
    return _secrets(_in_file(_decoded(data), file), file, is_private=True)


def values_of_settings(data: bytes, file: str) -> Origins:
    """Return the secrets of a tool's settings or a shell's start-up file, in which a random value proves nothing."""
    text = _decoded(data)
    if file.endswith(".xml"):  # Maven ships its settings with examples of passwords
        text = _XML_COMMENT.sub("", text)
    named = (value for value in _in_file(_ALIASES.sub("alias=", text), file) if not _COMMAND.search(value.text))
    possible_tokens = (_Value("", word) for word in _LONG_WORD.findall(text))  # a netrc's login may be one
    return _secrets((*named, *possible_tokens), file, is_private=False)


def values_of_login(data: bytes, file: str) -> Origins:
    """Return the tokens in the JSON file of a client's login."""
    return _secrets(_in_file(_OF_LOGIN.sub(r'"\1_token"', _decoded(data)), file), file, is_private=False)


def values_of_variable(name: str, value: str) -> Origins:
    """Return the secrets of a variable. One with a telling name may hold a whole file, such as a key."""
    found = (*_in_string(value, name, _MAX_NESTING), *_embedded(value))
    values = (each._replace(variable=name) for each in found)
    return _secrets(values, "the environment", is_private=is_secret(name, " ".join(value.split())))


def _decoded(data: bytes) -> str:
    return data.decode("utf-8-sig", "surrogateescape")


def _in_file(text: str, file: str) -> _Named:
    """A value that is alone in a file has the file's name."""
    return _in_text(text, "" if "\n" in text.strip() else Path(file).stem, _MAX_NESTING)


def _secrets(found: Iterable[_Value], source: str, *, is_private: bool) -> Origins:
    values = dict.fromkeys(value._replace(text=value.text.strip()) for value in found)
    # Test servers often have the name of the user or the database as the password, and work needs that name.
    accounts = {text for name, text, _ in values if _NAMES_ACCOUNT.fullmatch(words_of(name)) and not is_random(text)}
    origins: Origins = {}
    for value in values:
        if value.text not in accounts and is_secret(value.name, value.text, is_private=is_private):
            for part in _parts(value.text):
                origins.setdefault(os.fsencode(part), f"{_label(value)} in {source}")
    return origins


def _label(value: _Value) -> str:
    """A key with `=` in it reads as an assignment, whose name would give away its start."""
    name = value.variable or value.name
    return name if name and not is_random(name) else "a value"


def _parts(value: str) -> list[str]:
    count = -(-len(value) // _MAX_LENGTH)
    return [value[at * len(value) // count : (at + 1) * len(value) // count] for at in range(count)]


def _name_before(line: str, at: int) -> str:
    found = _NAME.search(line, max(0, at - _MAX_NAME), at)
    return found[1] if found else ""


def _embedded(line: str, variable: str = "") -> _Named:
    for match in _EMBEDDED.finditer(line):
        group = match.lastindex or 0
        text = match[group]
        name = match.lastgroup or _name_before(line, match.start(group))
        if user := match["user"] or match["login"]:
            yield _Value("user", user, variable)
        if text.isalpha() and _NEXT_WORD.match(line, match.end()) and not match.lastgroup and not is_random(text):
            continue  # it only starts a phrase, as in `TOKEN=paste it here`
        if match["token"] and not (len(text) >= LONG and is_random(text)):
            name = "user"
        yield from (_Value(name, text, variable), _Value(name, unquote(text), variable))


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
    if login := _PGPASS.fullmatch(line):
        yield from (_Value(part, re.sub(r"\\(.)", r"\1", text)) for part, text in login.groupdict().items())
        return

    value = assignment[2] if assignment else line
    start = len(line) - len(value)
    name = _name_before(line, start) if assignment else name
    yield from _embedded(line, name if assignment else "")
    for match in _STRING.finditer(line, start):
        if (string := match[1] or match[2]) and not match[3]:
            yield from _in_string(string, _name_before(line, match.start()), depth)
    if value.startswith(("[", "{")) and (assignment or value[0] == "{"):
        value = _STRING.sub("", value)
        yield from (_Value(_name_before(value, item.start()), item[0]) for item in _FLOW_ITEM.finditer(value))
    elif not value.startswith(("#", '"', "'")):
        value = _COMMENT.sub("", value).strip()
        if assignment:
            yield _Value(name, value)
        elif len(value.split()) == 1 and not _MARKUP.fullmatch(value):
            yield _Value(name, value.rstrip("\"',"))
        elif user := _NETRC_LOGIN.match(value):
            yield _Value("user", user[1])
    elif not _STRING.match(value) and value[0] != "#":  # the first line of a longer string
        yield _Value(name, value.lstrip("\"'"))


def _in_string(string: str, name: str, depth: int) -> _Named:
    """Yield a string as it is written, and as a program gets it. It may hold a whole file, such as a key."""
    yield _Value(name, string)
    decoded = string.replace("''", "'")
    if "\\" in string:
        with contextlib.suppress(ValueError):
            decoded = json.loads(f'"{string}"').encode(errors="replace").decode()
    if "\n" in decoded or decoded.startswith("{"):
        yield from _in_text(decoded, "", depth - 1)
    else:
        yield _Value(name, decoded)
