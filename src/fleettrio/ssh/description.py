"""The description of a host from which `connect` plans. Different releases exchange it: only add optional keys."""

import hashlib
import os

import msgspec

from fleettrio import __version__
from fleettrio._util.build_id import build_id
from fleettrio.boundary.kernel import missing_boundary
from fleettrio.client.connection import Client
from fleettrio.client.errors import DaemonMissing
from fleettrio.config.settings import Config
from fleettrio.config.store_support import require_store_support
from fleettrio.deploy.broker.settings import files_of
from fleettrio.identity.host import load_fleet
from fleettrio.identity.joining import read_progress
from fleettrio.identity.keys import make_operator_token, public_key, read_host_key
from fleettrio.schema import Empty, Status
from fleettrio.ssh.links import read_links
from fleettrio.wire.fleet import Fleet


class Member(msgspec.Struct, frozen=True):
    """A host that the fleet file trusts."""

    grants: frozenset[str]
    keys: frozenset[bytes]


class Description(msgspec.Struct, frozen=True, kw_only=True):
    """One host. The defaults describe a machine without fleettrio."""

    node: str
    """The machine's own name."""
    system: str = ""
    version: str = ""
    build: str = ""
    token_file: str = ""
    token_digest: bytes = b""
    """Tells one home from another before either has a key."""
    host: str = ""
    """The id that the host has, or would take."""
    has_fixed_id: bool = False
    key: bytes = b""
    fleet: str = ""
    owner: bytes = b""
    members: dict[str, Member] = {}
    revoked: frozenset[str] = frozenset()
    broker: str = ""
    """The loopback URI of its managed broker, if it has one."""
    has_login: bool = False
    """Whether a broker is configured."""
    is_joining: bool = False
    """Whether a `join` was interrupted."""
    uses_socket: bool = False
    """Whether it reaches the broker through a link."""
    profiles: tuple[str, ...] = ()
    links: frozenset[str] = frozenset()
    """The hosts to which it keeps a link open."""
    missing_boundary: str = ""
    """Why it cannot confine a run."""
    daemon: str = "stopped"
    """`stopped`, `outdated` or `current`."""


def describe(config: Config) -> Description:
    """Describe this host. Raise `StoreError` if it cannot run a daemon."""
    paths = config.paths
    require_store_support(paths.store)
    key, fleet, managed = read_host_key(paths), load_fleet(paths), files_of(paths).read_settings()
    progress = read_progress(paths)
    is_known = fleet is not None or bool(config.bridge.hosts) or load_fleet(paths.of_coordinator) is not None
    return Description(
        node=os.uname().nodename,
        system=os.uname().sysname,
        version=__version__,
        build=build_id(),
        token_file=str(paths.token_file),
        token_digest=hashlib.blake2s(make_operator_token(paths).encode(), digest_size=8, person=b"describe").digest(),
        host=key.host if key else config.host_id,
        has_fixed_id=bool(config.host.id) or (key is not None and is_known),
        key=public_key(key).key if key else b"",
        fleet=fleet.fleet_id if fleet else "",
        owner=fleet.owner_key if fleet else b"",
        members=_members(fleet) if fleet else {},
        revoked=frozenset(fleet.revoked_hosts() if fleet else ()),
        broker=managed.uri("localhost") if managed else "",
        has_login=not config.is_standalone,
        is_joining=progress is not None and progress.key is not None,
        uses_socket=bool(config.broker_section.socket),
        profiles=tuple(each.name for each in config.profiles),
        links=frozenset(host for host, link in read_links(paths).items() if not link.is_off),
        missing_boundary=missing_boundary(),
        daemon=_daemon_state(config),
    )


def _members(fleet: Fleet) -> dict[str, Member]:
    return {
        host: Member(entry.grants, frozenset(key.key for key in entry.keys if (host, key.gen) not in fleet.revoked))
        for host, entry in fleet.hosts.items()
        if fleet.trusts(host)
    }


def _daemon_state(config: Config) -> str:
    try:
        with Client.connect(config.paths.socket, make_operator_token(config.paths)) as client:
            status: Status = client.call("status", Empty())
    except DaemonMissing:
        return "stopped"
    return "outdated" if status.out_of_date or status.build != build_id() else "current"
