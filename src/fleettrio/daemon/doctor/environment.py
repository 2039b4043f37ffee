"""Report where the daemon's environment falls short of the user's terminal."""

import os
import shutil
from collections.abc import Iterator, Mapping

from fleettrio._util.environment import LOGIN_PROBLEM
from fleettrio._util.login_shell import LOGIN_FIX
from fleettrio.config.programs import configured_programs
from fleettrio.config.settings import Config
from fleettrio.config.unexpanded import unexpanded_settings
from fleettrio.schema import Check

_PATH_FIX = (
    "run `fleettrio restart` in a terminal that finds the program (`fleettrio service install` if the daemon is a "
    "service), or configure its full path"
)


def environment_problems(config: Config, env: Mapping[str, str]) -> Iterator[Check]:
    """Report an unreadable login shell, missing programs, and settings that seem to need a shell."""
    for key, detail, remedy in unexpanded_settings(config):  # these checks pass, because the text may be intended
        yield Check("setting", True, f"{key}: {detail}", remedy, "unexpanded")
    if problem := env.get(LOGIN_PROBLEM):
        yield Check("login shell", False, problem, LOGIN_FIX, "login-shell")
    for name, program, own_path in configured_programs(config):
        # A relative path depends on the directory in which the program is started.
        if os.path.isabs(program) and not shutil.which(program):
            problem = f"the program {program} was not found or is not executable"
            fix = "install it, or correct the setting and run `fleettrio restart`"
        elif "/" not in program and not shutil.which(program, path=(path := own_path or env.get("PATH", os.defpath))):
            problem = f"the program {program} is not on the {'profile' if own_path else 'daemon'}'s PATH ({path})"
            fix = (
                "add its folder to PATH in the profile's `env`, then run `fleettrio restart`" if own_path else _PATH_FIX
            )
        else:
            continue
        yield Check(name, False, problem, fix, "no-program")
