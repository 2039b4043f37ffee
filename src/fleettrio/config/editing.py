"""Edit TOML files in place. Comments, line endings, symlinks and modes are preserved. The result is UTF-8."""

import contextlib
import re
import tomllib
from collections.abc import Iterable, Iterator, MutableMapping
from pathlib import Path
from typing import Any

import tomlkit
from tomlkit.exceptions import TOMLKitError

from fleettrio._util.dotfiles import as_bytes, read_dotfile, write_dotfile
from fleettrio._util.usertext import UnreadableText, decode_text
from fleettrio.errors import ConfigError

_Table = MutableMapping[str, Any]


@contextlib.contextmanager
def edit_toml(path: Path) -> Iterator[_Table]:
    """Yield the document in `path`, which may be missing, and write it back if it was changed."""
    file = read_dotfile(path)
    try:
        before = decode_text(file.data or b"")
        document = tomlkit.parse(before)
        yield document
        after = document.as_string()
        if tomllib.loads(after) != document.unwrap():  # tomlkit can misplace a table among dotted keys
            raise TOMLKitError("the edit would change other settings")
    except UnreadableText as error:
        raise ConfigError([f"{path}: {error}"]) from None
    except (TOMLKitError, tomllib.TOMLDecodeError) as error:
        raise ConfigError(
            [f"{path} cannot be updated: {error}"], hint="write its tables as [sections], then try again"
        ) from None
    if after != before:
        if "\r\n" in before:
            after = re.sub(r"\r?\n", "\r\n", after)
        write_dotfile(file, as_bytes(after, file.data))


def subtable(table: _Table, *keys: str) -> _Table:
    """Return a nested table, creating it if it is missing."""
    for depth, key in enumerate(keys, 1):
        if key not in table:
            table[key] = {} if depth == len(keys) else tomlkit.table(is_super_table=True)
        table = table[key]
    return table


def extend(table: _Table, key: str, values: Iterable[str]) -> None:
    """Append to a list the values that it lacks."""
    for value in values:
        if key not in table:
            table[key] = [value]
        elif value not in table[key]:
            table[key].append(value)
