"""Check the version of a client that its user starts, and not fleettrio."""

import shutil
from collections.abc import Mapping
from pathlib import Path

from fleettrio.integrations.harnesses import integration_of
from fleettrio.integrations.harnesses.versions import ask_version


def version_warnings(harness: str, env: Mapping[str, str]) -> list[str]:
    """Check the version of a harness, if it is on PATH. Raises `ConfigError` if that is not supported."""
    if not (program := shutil.which(harness, path=env.get("PATH"))):
        return []
    return integration_of(harness).requirements.check_version(harness, ask_version(harness, [program], env, Path()))
