"""Open the start-up files of shells, and what they source. They are read, never run."""

import fnmatch
import os
import re
from collections.abc import Mapping

from fleettrio.boundary.survey import Survey

_START_UP = """~/.profile ~/.bash_profile ~/.bash_login ~/.bashrc ~/.bash_logout $BASH_ENV $ENV ~/.zshenv
    ${ZDOTDIR:-~}/{.zshenv,.zprofile,.zshrc,.zlogin,.zlogout}
    ${XDG_CONFIG_HOME:-~/.config}/fish/{config.fish,fish_variables,conf.d/*.fish}"""
_PRIVATE = re.compile(r"secret|token|credential|passw|private|keys?(?![a-z]|.bind)|\.env(?:rc)?\b", re.IGNORECASE)
"""A shell works without the files whose names promise secrets."""
_MAX_WORDS = 256

_WORD = r"""(?:"[^"\n]*"|'[^'\n]*'|[^\s;&|()"'])+"""
_STATEMENT = re.compile(
    rf"""(?<![^\s;&|({{]) (?: \#.*
    | (?:source|\\?\.)[ \t]+(?P<sourced>{_WORD})
    | for[ \t]+(?P<counter>\w+)[ \t]+in[ \t]+(?P<items>[^;\n]*)
    | (?P<name>\w+)=(?P<value>{_WORD}) )""",
    re.VERBOSE,
)
_VARIABLE = re.compile(r"\$(\w+)|\$\{(\w+)(?::?[-=]((?:[^{}]|\{\w+\})*))?\}")
_ALTERNATIVES = re.compile(r"\{([^{}]*,[^{}]*)\}")

type _Statement = tuple[str, list[str]]
"""The name of a variable and its values, or "" and the files that are sourced."""


class ShellFiles:
    """The `files` that shells read at their start, and the folders that those add to the `path`."""

    def __init__(self, survey: Survey) -> None:
        self._survey = survey
        self._assigned: dict[str, list[str]] = {}
        self.files: list[str] = []
        self.path: list[str] = []
        for word in _START_UP.split():
            for path in self._paths(word):
                self._open(path)

    def _open(self, path: str) -> None:
        file = self._survey.resolve(path)
        # The long scripts of a version manager are already open, with all that they source.
        if not self._survey.is_closed(file) or not self._survey.open_file(file):
            return
        self.files.append(file)
        for name, words in self._survey.parse(file, _statements):
            if not name:
                self._source(words[0])
            elif name == "PATH":
                self.path += (each for part in _path_parts(words[0]) for each in self._expanded(part, self._assigned))
            else:
                self._assigned[name] = words

    def _source(self, word: str) -> None:
        for path in self._paths(word):
            names = (path.removeprefix(self._survey.home), os.path.basename(self._survey.resolve(path)))
            if not any(map(_PRIVATE.search, names)):
                self._open(path)

    def _paths(self, word: str) -> list[str]:
        return [path for pattern in self._expanded(word, self._assigned) for path in self._matches(pattern)]

    def _matches(self, pattern: str) -> list[str]:
        folder, _, name = pattern.rpartition("/")
        if "*" not in name:
            return [pattern]
        names = (entry.name for entry in self._survey.entries(folder))
        visible = [each for each in names if name.startswith(".") or not each.startswith(".")]
        return [f"{folder}/{each}" for each in sorted(fnmatch.filter(visible, name))]

    def _expanded(self, word: str, assigned: Mapping[str, list[str]]) -> list[str]:
        """Return the values that a word can have, or none if it has an unknown variable."""
        if variable := _VARIABLE.search(word):
            values = self._values(variable[1] or variable[2], assigned)
            if not values and variable[3] is not None:
                values = self._expanded(variable[3], assigned)
            rests = self._expanded(word[variable.end() :], assigned) if values else []
            start = word[: variable.start()]
            words = [start + value + rest for value in values for rest in rests]
        else:
            words = [word]
        home = self._survey.home
        return [re.sub(r"^~(?=/|$)", lambda _: home, each) for word in words[:_MAX_WORDS] for each in _choices(word)]

    def _values(self, name: str, assigned: Mapping[str, list[str]]) -> list[str]:
        if name in assigned:
            others = {other: words for other, words in assigned.items() if other != name}
            if values := [value for word in assigned[name] for value in self._expanded(word, others)]:
                return values
        value = self._survey.home if name == "HOME" else self._survey.env.get(name)
        return [value] if value else []


def _statements(text: str) -> list[_Statement]:
    found: list[_Statement] = []
    for match in _STATEMENT.finditer(text):
        words = match["sourced"] or match["items"] or match["value"] or ""
        if unquoted := [re.sub(r"""["']""", "", word) for word in re.findall(_WORD, words)]:
            found.append((match["counter"] or match["name"] or "", unquoted))
    return found


def _path_parts(value: str) -> list[str]:
    return [part for part in re.split(r":(?![-=+])", value) if part not in ("$PATH", "${PATH}")]


def _choices(word: str) -> list[str]:
    """Expand `{a,b}`."""
    if not (braces := _ALTERNATIVES.search(word)):
        return [word]
    start, end = word[: braces.start()], word[braces.end() :]
    return [each for choice in braces[1].split(",") for each in _choices(start + choice + end)][:_MAX_WORDS]
