"""Start the client of a run's built-in profile inside the run's boundary, with what its record says that it needs."""

import contextlib
import os
import threading
from collections.abc import Iterable, Iterator, Mapping, Sequence

from fleettrio.errors import ConfigError
from fleettrio.integrations.harnesses import HARNESSES, find_integration
lazy from fleettrio.boundary.credentials import cloud_paths
lazy from fleettrio.integrations.harnesses.folder_copy import FolderCopy
lazy from fleettrio.integrations.harnesses.logins import Logins, synchronise
lazy from fleettrio.integrations.harnesses.needs import Needs, OwnFolder
lazy from fleettrio.integrations.harnesses.unattended import Unattended

_POLL_S = 0.5


def is_confinable(client: str) -> bool:
    return _needs_of(client) is not None


def shares_login(client: str) -> bool:
    """Return whether a client's commands have its own rights, and so can read its login."""
    return any(_own_folders([client]))


def readable_logins(env: Mapping[str, str]) -> Iterator[tuple[str, Logins]]:
    """Yield the logins that agents' commands can read, with their file: the user's, and the copies."""
    for own in _own_folders(HARNESSES):
        copy = FolderCopy(own, env)
        for store in (login.store(copy) for login in own.logins):
            for file, read in ((store.own, store.read_own), (store.copied, store.read_copy)):
                with contextlib.suppress(OSError):  # then it is not copied either
                    if logins := read():
                        yield str(file), logins


def settings_files(env: Mapping[str, str]) -> list[str]:
    """Return the clients' settings that agents' commands can read, and that may have a key."""
    return [str(file) for own in _own_folders(HARNESSES) for file in own.settings(env)]


def confined(client: str, argv: Sequence[str], session: Unattended) -> Sequence[str]:
    """Return the command line with which a client starts. Blocks briefly, and may raise `ConfigError`."""
    needs = _needs_of(client)
    if session.permit.everything or needs is None:
        return argv

    try:
        boundary = needs.prepare(session, session.boundary())
    except OSError as error:
        raise ConfigError([f"cannot prepare the files of {client} for a run: {error}"]) from error
    synchronise_logins([client], session.env)

    read, write = cloud_paths(needs.providers(session), session.env)
    if session.has_terminal:
        write.append(str(session.hook_spool))
    return boundary.opening(write=write, read=read).client_command(argv)


def synchronise_logins(clients: Iterable[str], env: Mapping[str, str]) -> None:
    """Give the newer login to both the user and the copy, for each client that has one. Raises `ConfigError`."""
    problems = []
    for own in _own_folders(clients):
        copy = FolderCopy(own, env)
        for login in own.logins if os.path.isdir(copy.private) else ():
            try:
                with copy.locked():
                    synchronise(copy, login)
            except OSError as error:
                problems.append(f"cannot synchronise {login.store(copy).own} with its copy for runs: {error}")
    if problems:
        raise ConfigError(problems)


def follow_logins(clients: Sequence[str], env: Mapping[str, str], is_over: threading.Event) -> None:
    """Synchronise them until `is_over` is set. Whatever fails is tried again."""
    sharing = [*filter(shares_login, clients)]
    while sharing and not is_over.wait(_POLL_S):
        with contextlib.suppress(ConfigError):
            synchronise_logins(sharing, env)


def _needs_of(client: str) -> Needs | None:
    integration = find_integration(client)
    return integration.needs if integration else None


def _own_folders(clients: Iterable[str]) -> Iterator[OwnFolder]:
    for client in clients:
        if (needs := _needs_of(client)) and needs.own_folder:
            yield needs.own_folder
