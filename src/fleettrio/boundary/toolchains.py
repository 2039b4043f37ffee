"""Find the toolchains in the closed folders, and their settings. They are readable inside."""

import functools
from collections.abc import Callable, Hashable, Mapping, Sequence

from fleettrio.boundary.git_settings import GitSettings
from fleettrio.boundary.installations import open_managers, open_programs
from fleettrio.boundary.places import located, real
from fleettrio.boundary.shell_files import ShellFiles
from fleettrio.boundary.survey import Survey
from fleettrio.boundary.tool_settings import credentials_in_open_folders, open_credentials, open_settings

type _Paths = tuple[str, ...]


def readable_toolchains(env: Mapping[str, str], closed: Sequence[str], writable: Sequence[str]) -> _Paths:
    """Return resolved paths in the `closed` folders. No symlink or script in a `writable` folder counts."""
    return _remembered(_find_toolchains, env, (*closed,), (*writable,))


def credential_files(env: Mapping[str, str]) -> list[str]:
    """Return the readable files that may hold a credential, whose values are therefore secrets of a run."""
    closed = real(located("$HOME $XDG_CONFIG_HOME $XDG_DATA_HOME", env))
    return [*_remembered(_find_credentials, env, closed, ()), *credentials_in_open_folders(env)]


def _find_toolchains(survey: Survey) -> _Paths:
    open_managers(survey)
    open_programs(survey, ShellFiles(survey).path)
    open_settings(survey)
    open_credentials(survey)
    GitSettings(survey).open_named()
    return (*survey.opened,)


def _find_credentials(survey: Survey) -> _Paths:
    open_managers(survey)  # so that their scripts do not count as the user's
    return (*dict.fromkeys((*ShellFiles(survey).files, *open_credentials(survey), *GitSettings(survey).files)),)


def _remembered(find: Callable[[Survey], _Paths], env: Mapping[str, str], closed: _Paths, writable: _Paths) -> _Paths:
    """Repeat a search only if something has changed that it has looked at."""
    # An agent's own variables name no toolchain, and would make each search a new one.
    variables = {name: value for name, value in env.items() if not name.startswith("FLEETTRIO_")}
    last = _last_search((find, frozenset(variables.items()), closed, writable))
    for survey, found in last:
        if survey.is_current():
            return found
    survey = Survey(variables, closed, writable)
    found = find(survey)
    last[:] = [(survey, found)]
    return found


@functools.lru_cache(maxsize=64)
def _last_search(_arguments: Hashable) -> list[tuple[Survey, _Paths]]:
    """Return the place for the last search with these arguments, which is empty at first."""
    return []
