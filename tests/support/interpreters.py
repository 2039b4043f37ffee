"""The Python interpreters that can run the working tree with this environment's packages."""

import os
import subprocess
import sys
import sysconfig

from fleettrio.testing.hosts import clean_environment

__all__ = ("INTERPRETERS", "environment")

_SYSTEM = "/usr/bin/python3"


def _is_another_build_of_our_version(program):
    if not os.path.exists(program) or os.path.samefile(program, sys.executable):
        return False
    query = "import sysconfig; print(sysconfig.get_config_var('SOABI'))"
    answer = subprocess.run([program, "-I", "-c", query], capture_output=True, text=True)
    return answer.stdout.strip() == sysconfig.get_config_var("SOABI")


INTERPRETERS = {"own": sys.executable} | ({"system": _SYSTEM} if _is_another_build_of_our_version(_SYSTEM) else {})
"""A distribution stays on an early patch release, such as Debian 12 on 3.11.2, whose asyncio lacks later fixes."""


def environment():
    """Return an environment in which each of `INTERPRETERS` finds fleettrio and its dependencies."""
    env = clean_environment()
    return {**env, "PYTHONPATH": os.pathsep.join([env["PYTHONPATH"], sysconfig.get_path("platlib")])}
