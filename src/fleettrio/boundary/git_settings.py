"""Open the user's git settings and the files that they name, and turn off the signing that they ask for.

They are parsed here, because `git config` would cost more than the rest of the boundary.
"""

import os
import re
from collections.abc import Mapping

from fleettrio.boundary.places import located, moved_and_usual
from fleettrio.boundary.survey import Survey

_SYSTEM = "/etc/gitconfig"
_SETTINGS = "$HOME/.gitconfig $XDG_CONFIG_HOME/git/config $GIT_CONFIG_GLOBAL $GIT_CONFIG_SYSTEM"
_USUAL_FILES = "$XDG_CONFIG_HOME/git/ignore $XDG_CONFIG_HOME/git/attributes"
_INCLUDES = ("include.path", "includeif.path")
_FILES = (
    *("core.excludesfile", "core.attributesfile", "commit.template", "mailmap.file", "blame.ignorerevsfile"),
    *("diff.orderfile", "http.sslcainfo", "gpg.allowedsignersfile", "gpg.revocationfile"),
)
_SIGNING = ("commit.gpgsign", "tag.gpgsign", "tag.forcesignannotated", "push.gpgsign")
_FALSE = ("false", "no", "off", "0", "")
_LINE = re.compile(
    r"""^[ \t]* (?:\[(?P<section>[\w-]+)(?:"(?:\\.|[^"\n])*"|[^]\n"])*\])? [ \t]*
    (?:(?P<key>[\w-]+) [ \t]* (?:=(?P<value>(?:"[^"\n]*"|[^#;\n])*))?)?""",
    re.MULTILINE | re.VERBOSE,
)


class GitSettings:
    """The `files` of settings, with every include, whatever its condition."""

    def __init__(self, survey: Survey) -> None:
        self._survey = survey
        self.files: list[str] = []
        self._values: list[tuple[str, str]] = []
        for path in (_SYSTEM, *moved_and_usual(_SETTINGS, survey.env)):
            self._include(path)

    def _include(self, path: str) -> None:
        file = self._survey.open_file(path)
        if not file or file in self.files:
            return
        self.files.append(file)
        for key, value in self._survey.parse(file, _values):
            self._values.append((key, value))
            if key in _INCLUDES:
                self._include(os.path.join(os.path.dirname(path), self._survey.expand_home(value)))

    def open_named(self) -> None:
        survey = self._survey
        for path in moved_and_usual(_USUAL_FILES, survey.env):
            survey.open_file(path)
        for path in located("$GIT_TEMPLATE_DIR", survey.env):
            self._open_template(path)

        for key, value in self._values:
            if key in _FILES:
                survey.open_file(survey.expand_home(value))
            if key == "core.hookspath":
                self._open_hooks(survey.expand_home(value))
            if key == "init.templatedir":
                self._open_template(survey.expand_home(value))

    def _open_template(self, folder: str) -> None:
        if self._survey.open(folder):
            self._open_hooks(f"{folder}/hooks")

    def _open_hooks(self, folder: str) -> None:
        for entry in self._survey.entries(self._survey.open(folder)):
            self._survey.open_file(entry.path)  # it may be a symlink

    def signing(self) -> list[str]:
        """Return the keys that any of the files turns on."""
        return [*dict.fromkeys(key for key, value in self._values if key in _SIGNING and value.lower() not in _FALSE)]


def unsigned_variables(env: Mapping[str, str]) -> dict[str, str]:
    """Turn off signing in every repository, but only if the user signs, because tests may use their own key."""
    keys = GitSettings(Survey(env, (), ())).signing()
    if not keys:
        return {}
    if not env.get("GIT_CONFIG_PARAMETERS"):  # preferred, because a client may drop variables with KEY in their names
        return {"GIT_CONFIG_PARAMETERS": " ".join(f"'{key}=false'" for key in keys)}

    # The user's own value may have a secret, so it cannot be repeated on the boundary's command line.
    count = env.get("GIT_CONFIG_COUNT", "")
    first = int(count) if count.isdecimal() else 0
    variables = {"GIT_CONFIG_COUNT": str(first + len(keys))}
    for n, key in enumerate(keys, first):
        variables |= {f"GIT_CONFIG_KEY_{n}": key, f"GIT_CONFIG_VALUE_{n}": "false"}
    return variables


def _values(text: str) -> list[tuple[str, str]]:
    """Return keys without their subsections, in lower case, and their values."""
    found = []
    section = ""
    for line in _LINE.finditer(text):
        section = line["section"] or section
        if line["key"]:
            value = "true" if line["value"] is None else line["value"].strip().replace('"', "")
            found.append((f"{section}.{line['key']}".lower(), value))
    return found
