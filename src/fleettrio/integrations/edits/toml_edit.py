"""Append or remove fleettrio's table in a user's TOML file while preserving every other line.

A section is edited as text, because tomlkit does not restore the original: it leaves blank lines behind, ignores CRLF,
and deletes the comment above the next section. tomlkit edits servers that are written as one inline table.

After each change the text is parsed again, and must differ from the original only by that table. Otherwise the change
is refused.
"""

import contextlib
import json
import re
from collections.abc import Mapping
from typing import Any

import msgspec

from fleettrio._util.usertext import UnreadableText, parse_toml
from fleettrio.integrations.edits.json_edit import EditError

_HEADER = re.compile(r"[ \t]*\[")
_TOKEN = re.compile(r"""\"{3}|'{3}|"(?:\\.|[^"\\\n])*"|'[^'\n]*'|\#.*""")
_ENDS = {'"""': re.compile(r'(?:\\.|[^\\])*?"{3}', re.DOTALL), "'''": re.compile(r".*?'{3}", re.DOTALL)}
"""Patterns that find the end of a multi-line string, inside which a line may only look like a table header."""


def table_of(text: str, path: tuple[str, str]) -> Any:
    """Return the value at `path`, or None. May raise `EditError`."""
    found: Any = read_toml(text)
    for name in path:
        found = found.get(name) if isinstance(found, dict) else None
    return found


def has_table(text: str, path: tuple[str, str], values: Mapping[str, Any]) -> bool:
    """Return whether the table has these values, ignoring any keys that the harness added."""
    found = table_of(text, path)
    return isinstance(found, dict) and all(found.get(key) == value for key, value in values.items())


def with_table(text: str, path: tuple[str, str], values: Mapping[str, Any]) -> tuple[str, bool]:
    """Return the text with the table appended, and whether the original lacked a final newline.

    May raise `EditError`.
    """
    before = read_toml(text)
    if table_of(text, path) is not None:
        raise EditError(f"a different [{'.'.join(path)}] already exists")
    if not isinstance(before.get(path[0], {}), dict):
        raise EditError(f"{path[0]} should be a table")
    newline = "\r\n" if "\r\n" in text else "\n"
    lacks_newline = bool(text) and not text.endswith("\n")
    lines = [f"[{'.'.join(path)}]", *(f"{key} = {_value(value)}" for key, value in values.items())]
    ended = text + newline if lacks_newline else text
    after = newline.join([ended, *lines] if text else lines) + newline
    wanted = {**before, path[0]: {**before.get(path[0], {}), path[1]: dict(values)}}
    if _means(after, wanted):
        return after, lacks_newline
    after = _edit_inline(text, path, values)
    if not _means(after, wanted):
        raise EditError(f"[{'.'.join(path)}] cannot be added without changing other settings")
    return after, False


def without_table(text: str, path: tuple[str, str], *, lacked_newline: bool = False) -> str:
    """Return the text without the table and its subtables. Raise `EditError` if that needs a manual edit."""
    before = read_toml(text)
    if table_of(text, path) is None:
        return text
    ours = re.compile(rf"[ \t]*\[+[ \t]*[\"']?{path[0]}[\"']?[ \t]*\.[ \t]*[\"']?{path[1]}[\"']?[ \t]*[.\]]")
    kept: list[str] = []
    held: list[str] = []
    """Blank lines and comments after the table's latest line. They are dropped only if more of its values follow."""
    is_inside, string = False, ""
    for line in text.splitlines(keepends=True):
        was_string, string = string, _string_after(line, string)
        if not was_string and _HEADER.match(line):
            was_inside, is_inside = is_inside, bool(ours.match(line))
            if is_inside and not was_inside and kept and not kept[-1].strip():
                kept.pop()  # the blank line that was inserted before the table
        if not is_inside:
            kept += [*held, line]
            held = []
        elif was_string or (line.strip() and not line.lstrip().startswith("#")):
            held = []
        else:
            held.append(line)
    after = "".join([*kept, *held])
    if after == text:
        after = _edit_inline(text, path, None)
    elif lacked_newline and not held:
        after = after.removesuffix("\n").removesuffix("\r")
    wanted = {**before, path[0]: {name: value for name, value in before[path[0]].items() if name != path[1]}}
    if not wanted[path[0]] and path[0] not in read_toml(after):
        del wanted[path[0]]
    if not _means(after, wanted):
        raise EditError(f"[{'.'.join(path)}] cannot be removed without changing other settings; remove it by hand")
    return after


def _string_after(line: str, string: str) -> str:
    """Return the delimiter of the multi-line string open after `line`, given the one open before it; empty if none."""
    at = 0
    while True:
        if string:
            end = _ENDS[string].match(line, at)
            if end is None:
                return string
            at, string = end.end(), ""
        token = _TOKEN.search(line, at)
        if token is None:
            return ""
        at = token.end()
        string = token[0] if token[0] in _ENDS else ""


def _edit_inline(text: str, path: tuple[str, str], values: Mapping[str, Any] | None) -> str:
    """Add the table to an inline table, or remove it if `values` is None."""
    import tomlkit  # slow to import, and rarely needed

    document: Any = tomlkit.parse(text)
    if values is None:
        del document[path[0]][path[1]]
    else:
        document[path[0]][path[1]] = tomlkit.value(toml(values))
    return tomlkit.dumps(document)


def _means(text: str, wanted: dict[str, Any]) -> bool:
    try:
        return read_toml(text) == wanted
    except EditError:
        return False


def read_toml(text: str) -> dict[str, Any]:
    """Parse `text`, or raise `EditError`. Codex accepts TOML 1.1, which tomllib does not."""
    try:
        return parse_toml(text)
    except UnreadableText as problem:
        import tomlkit

        with contextlib.suppress(tomlkit.exceptions.TOMLKitError, RecursionError):
            return tomlkit.parse(text).unwrap()
        raise EditError(str(problem)) from None


def _value(value: object) -> str:
    """Format a string, number, boolean or list of these, for which TOML and JSON have the same syntax."""
    return msgspec.json.encode(value).decode()


def toml(value: object) -> str:
    """Format a value as one line of TOML."""
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, Mapping):
        return "{" + ",".join(f"{json.dumps(key)}={toml(inner)}" for key, inner in value.items()) + "}"
    if isinstance(value, list | tuple):
        return "[" + ",".join(map(toml, value)) + "]"
    # A JSON string is a valid TOML string, except that TOML requires DEL to be escaped.
    return json.dumps(value, ensure_ascii=False).replace("\x7f", "\\u007f")
