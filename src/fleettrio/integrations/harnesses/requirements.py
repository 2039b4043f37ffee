"""Find what would keep a client from working with fleettrio: its version, or a switch that turns its hooks off.

A version that is not known gets a warning. A settings file that cannot be read counts as having no switch.
"""

import contextlib
import itertools
import json
import re
import string
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import msgspec

from fleettrio._util.versions import predates
from fleettrio.errors import ConfigError
from fleettrio.integrations.edits.conflicts import lookup
from fleettrio.integrations.edits.json_edit import EditError, read_json
from fleettrio.integrations.edits.plans import home_of
from fleettrio.integrations.edits.toml_edit import read_toml

_EFFECT = "turns off the hooks through which fleettrio follows its turns and gets its automatic replies"
_TRUE = ("1", "true", "yes", "on")


class Setting(msgspec.Struct, frozen=True):
    """A key whose value `off` turns hooks off. Of `files`, the last one that has the key counts.

    A file is relative to the client's directory, and may name variables. `A|B` means B if a variable of A is not set.
    `FOLDER/*.json` stands for those files, in the order of their names.
    """

    key: str
    off: bool
    files: tuple[str, ...]


class Requirements(msgspec.Struct, frozen=True, kw_only=True):
    """What a client needs in order to run the integration."""

    package: str
    """Its npm package."""
    version: str
    """The oldest version that is supported."""
    newest_major: int = 0
    """The newest major version that has been tested, if it is later than that of `version`."""
    former_package: str = ""
    """The npm package of earlier versions, which installs a command of the same name."""
    options: tuple[str, ...] = ()
    """Patterns for the options that turn hooks off, in which a space also stands for `=`."""
    variables: tuple[str, ...] = ()
    settings: tuple[Setting, ...] = ()
    only_warns: bool = False
    """Whether the client starts without hooks too, as it did in released versions. Messages are then typed."""

    def check_version(self, client: str, found: str) -> list[str]:
        """Return a warning if the version that was `found` is no number. Raise `ConfigError` if it is not supported."""
        major = max(self.newest_major, int(self.version.partition(".")[0]))
        supported = f"fleettrio supports {self.version} to {major}.x"
        install = f"`npm install -g {self.package}@{major}`"
        if not found[:1].isdecimal():
            return [f"{client} does not report its version, and so may not work: {supported}"]
        if predates(found, self.version):
            if self.former_package:
                install = f"`npm uninstall -g {self.former_package}` and then {install}"
            hint = f"update it with its own installer, or with {install}"
            raise ConfigError([f"{client} {found} is too old: {supported}"], hint=hint)
        if not predates(found, str(major + 1)):
            hint = f"upgrade fleettrio, or install a supported {client} with its own installer or with {install}"
            raise ConfigError([f"{client} {found} is a major version that has not been tested: {supported}"], hint=hint)
        return []

    def check(self, program: str, arguments: tuple[str, ...], env: Mapping[str, str], cwd: Path | None) -> list[str]:
        """Return a warning for each switch, or raise `ConfigError`.

        Without `cwd`, the client sees other files, so none is read.
        """
        name = Path(program).name
        problems = [f"{name}: {switch} {_EFFECT}" for switch in self._switches(arguments, env, cwd)]
        if problems and not self.only_warns:
            raise ConfigError(problems, hint=f"remove that, or run plain `{name}`")
        return problems

    def _switches(self, arguments: tuple[str, ...], env: Mapping[str, str], cwd: Path | None) -> Iterator[str]:
        options = arguments[: arguments.index("--")] if "--" in arguments else arguments
        for given in (*options, *map(" ".join, itertools.pairwise(options))):
            if any(re.fullmatch(pattern.replace(" ", "[ =]", 1), given) for pattern in self.options):
                yield f"the option {given}"
        yield from (f"the variable {name}" for name in self.variables if env.get(name, "").strip().lower() in _TRUE)
        for setting in self.settings:
            value, file = find_setting(setting.key, setting.files, env, cwd) if cwd else (None, Path())
            if value is setting.off:
                yield f"{setting.key} = {json.dumps(value)} in {file.absolute()}"


def find_setting(key: str, files: tuple[str, ...], env: Mapping[str, str], cwd: Path) -> tuple[object, Path]:
    """Return the value of a key, or None, and the file that has it. See `Setting`."""
    for file in reversed(settings_files(files, env, cwd)):
        if (value := lookup(read_settings(file), *key.split("."))) is not None:
            return value, file
    return None, cwd


def settings_files(names: tuple[str, ...], env: Mapping[str, str], cwd: Path) -> list[Path]:
    """Return the files for which these names stand. See `Setting`."""
    files = []
    for file in (cwd / path for name in names if (path := _expand(name, env))):
        if file.name == "*.json":
            files += sorted(part for part in file.parent.glob(file.name) if not part.name.startswith("."))
        else:
            files.append(file)
    return files


def _expand(name: str, env: Mapping[str, str]) -> str:
    variables = {key: value for key, value in env.items() if value} | {"HOME": str(home_of(env))}
    for alternative in name.split("|"):
        with contextlib.suppress(KeyError):
            return string.Template(alternative).substitute(variables)
    return ""


def read_settings(file: Path) -> Any:
    """Return the contents of a JSON or TOML file, or None if it cannot be read."""
    with contextlib.suppress(OSError, ValueError, EditError):
        text = file.read_text("utf-8-sig") if file.is_file() else ""
        return read_toml(text) if file.suffix == ".toml" else read_json(text).value
    return None
