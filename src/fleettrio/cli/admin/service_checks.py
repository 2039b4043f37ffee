"""The `doctor` check of what a logout would stop."""

from collections.abc import Iterator, Mapping

from fleettrio._util.locks import lock_holder
from fleettrio.config.paths import Paths
from fleettrio.deploy.services import logout
from fleettrio.schema import Check


def check_logout(paths: Paths, env: Mapping[str, str]) -> Iterator[Check]:
    return logout.check_logout(paths, env, lock_holder(paths.store))
