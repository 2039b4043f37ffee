"""Decide whether the value of a variable or option is plainly no secret, and so may be saved."""

import os
import re

_CREDENTIAL = frozenset(
    {"APIKEY", "CREDENTIAL", "CREDENTIALS", "KEY", "PASS", "PASSPHRASE", "PASSWD", "PASSWORD", "PIN", "SECRET", "TOKEN"}
)
_SWITCH = re.compile(r"true|false|yes|no|on|off|\d{0,7}", re.IGNORECASE)
_PATH_WORD = r"(?:v\d{1,2}(?:alpha|beta)?\d?|anthropic|api|compatible-mode|gemini|inference|openai)"
_URL = re.compile(rf"[a-z]\w{{1,9}}://(?:[\w.-]+|\[[\da-f:]+\])(?::\d+)?(?:/{_PATH_WORD})*/?", re.ASCII)
"""A login, a query or any other path might hold a credential."""
_LABELLED = frozenset(
    {"APPROVAL", "EFFORT", "HOST", "LEVEL", "LOCATION", "MODE", "MODEL", "NAME", "POLICY", "PROFILE", "PROJECT"}
    | {"PROVIDER", "REGION", "SANDBOX", "SEARCH", "SUMMARY", "TYPE", "VERBOSITY", "VERSION", "WIRE"}
)
"""The last words of the names whose values are labels."""
_LABEL = re.compile(r"[\w.:\[\]-]{1,64}(?:/[\w.:\[\]-]{1,64}){0,4}", re.ASCII)


def words_of(name: str) -> list[str]:
    return re.split(r"[\W_]+", name.upper())


def is_credential(name: str) -> bool:
    return not _CREDENTIAL.isdisjoint(words_of(name))


def is_plain(name: str, value: str) -> bool:
    """Return whether `value` is an existing path, a switch, a small number, a bare URL or a label such as a model."""
    if is_credential(name):
        return os.path.isabs(value) and os.path.exists(value)
    if _SWITCH.fullmatch(value) or _URL.fullmatch(value) or os.path.exists(value.removeprefix("unix://")):
        return True
    last = words_of(name.upper().removesuffix("_ID").removesuffix("_API"))[-1]
    return last in _LABELLED and _LABEL.fullmatch(value) is not None
