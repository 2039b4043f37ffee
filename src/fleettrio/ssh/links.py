"""The links that this host opens, as `fleettrio connect` has saved them for the daemon."""

import shlex

import msgspec

from fleettrio._util.files import locked
from fleettrio.config.paths import Paths
from fleettrio.errors import ConfigError
from fleettrio.identity.private_files import make_private_folder, read_private, write_private


class Link(msgspec.Struct, frozen=True, kw_only=True):
    """How to reach one host."""

    ssh: str
    """The destination."""
    command: tuple[str, ...]
    """The words that run fleettrio there."""
    is_users_own: bool = False
    """Whether the user installed that one, which `connect` therefore never upgrades."""
    token_file: str
    """The path of the operator token there."""
    node: str
    """The machine's own name, which tells it from another that shares its home folder."""
    fleet: str = ""
    """The fleet that the host must be in. Empty while it joins."""
    agent: str = ""
    """The `SSH_AUTH_SOCK` that `connect` saw."""
    is_off: bool = False


def operator_script(command: tuple[str, ...], token_file: str, *words: str) -> str:
    """Return a script that runs fleettrio as its host's operator, which a caller without a terminal has to prove."""
    token = f"FLEETTRIO_TOKEN=$(cat {shlex.quote(token_file)} 2> /dev/null || :)"
    return f"{token}; export FLEETTRIO_TOKEN; exec {shlex.join((*command, *words))}"


def read_links(paths: Paths) -> dict[str, Link]:
    """Return the links by host id. May raise `ConfigError`."""
    try:
        return msgspec.json.decode(read_private(paths.links_file) or b"{}", type=dict[str, Link])
    except msgspec.DecodeError as error:
        hint = "delete it, then run `fleettrio connect` for each machine"
        raise ConfigError([f"{paths.links_file} is damaged: {error}"], hint=hint) from None


def save_link(paths: Paths, host: str, link: Link | None) -> None:
    """Add, replace or, given None, remove the link to `host`."""
    make_private_folder(paths.ssh_dir)
    with locked(paths.ssh_dir):
        links = {name: each for name, each in sorted({**read_links(paths), host: link}.items()) if each is not None}
        write_private(paths.links_file, msgspec.json.encode(links), replace=True)
