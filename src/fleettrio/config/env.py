"""Environment overrides: `FLEETTRIO_<SECTION>_<KEY>` overrides that key of `fleettrio.toml`.

A variable that resembles an override but matches no key is reported as an error, with the closest match.
"""

import difflib
import re
from collections.abc import Callable, Mapping
from typing import Any

import msgspec

from fleettrio.config.decoding import suggest

type Sections = Mapping[str, type[msgspec.Struct]]


def override_keys(sections: Sections) -> dict[str, tuple[str, str]]:
    """Map the name of each override variable to its section and key."""
    return {
        f"FLEETTRIO_{section}_{key}".upper(): (section, key)
        for section, kind in sections.items()
        for key in kind.__struct_fields__
    }


def apply_overrides(
    tables: dict[str, dict[str, Any]], env: Mapping[str, str], sections: Sections, problems: list[str]
) -> None:
    """Apply the overrides in `env` to `tables`, and append an error to `problems` for each invalid one."""
    keys = override_keys(sections)
    prefixes = tuple(f"FLEETTRIO_{section}_".upper() for section in sections)
    for variable in sorted(env):
        if variable in keys:
            section, key = keys[variable]
            try:
                text = env[variable]
                value = _read_uris(text) if key == "uris" else _from_text(getattr(sections[section](), key), text)
            except ValueError as error:
                problems.append(f"{variable}: {error}")
            else:
                tables.setdefault(section, {})[key] = value
        elif variable.startswith(prefixes):
            problems.append(f"{variable}: no such setting{suggest(variable, keys)}")
        elif near := _misspelt(variable, keys):
            problems.append(f'{variable}: no such setting; did you mean "{near}"?')


def _misspelt(variable: str, keys: Mapping[str, object]) -> str:
    """Return the override that `variable` is probably a misspelling of, or an empty string."""
    prefix, _, word = variable.partition("_")
    if prefix != "FLEETTRIO":
        return ""
    # Compare without the common prefix, which would make all names look similar.
    near = difflib.get_close_matches(word, [key.partition("_")[2] for key in keys], n=1, cutoff=0.8)
    return f"FLEETTRIO_{near[0]}" if near else ""


def _from_text(default: object, text: str) -> Any:
    """Parse `text` as a value of the same type as `default`. Lists are comma-separated."""
    for kind, read in _READERS:
        if isinstance(default, kind):
            return read(text)
    return text


def _read_bool(text: str) -> bool:
    words = {"true": True, "yes": True, "1": True, "false": False, "no": False, "0": False}
    if text.strip().lower() not in words:
        raise ValueError(f"{text!r} is neither true nor false")
    return words[text.strip().lower()]


def _read_int(text: str) -> int:
    try:
        return int(text)
    except ValueError:
        raise ValueError(f"{text!r} is not a whole number") from None


def _read_float(text: str) -> float:
    try:
        return float(text)
    except ValueError:
        raise ValueError(f"{text!r} is not a number") from None


def _read_list(text: str) -> list[str]:
    return [item.strip() for item in text.split(",") if item.strip()]


def _read_uris(text: str) -> list[str]:
    """Split a list of URIs at the commas, except those in a login."""
    return [item.strip() for item in re.split(r",(?!(?:(?!://)[^@])*@)", text) if item.strip()]


_READERS: tuple[tuple[type, Callable[[str], Any]], ...] = (
    (bool, _read_bool),  # must precede int, of which bool is a subclass
    (int, _read_int),
    (float, _read_float),
    (tuple, _read_list),
)
