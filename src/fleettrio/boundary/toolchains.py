"""Find the toolchains in the closed folders, and their settings. They are readable inside."""

from collections.abc import Mapping, Sequence

from fleettrio.boundary.git_settings import GitSettings
from fleettrio.boundary.installations import open_managers, open_programs
from fleettrio.boundary.places import located, real
from fleettrio.boundary.shell_files import ShellFiles
from fleettrio.boundary.survey import Survey
from fleettrio.boundary.tool_settings import credentials_in_open_folders, open_credentials, open_settings


def readable_toolchains(env: Mapping[str, str], closed: Sequence[str], writable: Sequence[str]) -> tuple[str, ...]:
    """Return resolved paths in the `closed` folders. No symlink or script in a `writable` folder counts."""
    survey = Survey(env, closed, writable)
    open_managers(survey)
    open_programs(survey, ShellFiles(survey).path)
    open_settings(survey)
    open_credentials(survey)
    GitSettings(survey).open_named()
    return (*survey.opened,)


def credential_files(env: Mapping[str, str]) -> list[str]:
    """Return the readable files that may hold a credential, whose values are therefore secrets of a run."""
    survey = Survey(env, real(located("$HOME $XDG_CONFIG_HOME $XDG_DATA_HOME", env)), ())
    open_managers(survey)
    files = (*ShellFiles(survey).files, *open_credentials(survey), *GitSettings(survey).files)
    return [*dict.fromkeys((*files, *credentials_in_open_folders(survey)))]
