"""The owner's records of its invitations, in `keys/invitations/`, and the decision on a join request.

An invitation admits one key. That key may repeat its request, so that an interrupted join can be run again, until the
invitation is closed: when the new host comes online, when it expires, or when another one replaces it.
"""

import contextlib
from collections.abc import Iterator
from pathlib import Path

import msgspec

from fleettrio._util.files import list_names, locked
from fleettrio.config.paths import Paths
from fleettrio.errors import ConfigError
from fleettrio.identity.owner import add_host, owned_fleet
from fleettrio.identity.private_files import read_private, write_private
from fleettrio.ids import HostId, WallMs
from fleettrio.wire.enrolment import JoinRequest
from fleettrio.wire.fleet import DEFAULT_GRANTS, HostKey, extra_grants, series_of
from fleettrio.wire.invitation import Invitation, JoinRefused

_KEEP_MS = 24 * 60 * 60 * 1000
"""The retention of a record after its expiry, so that a late request gets the right reason."""


class InvitationRecord(msgspec.Struct, frozen=True, kw_only=True):
    """What the owner remembers of an invitation."""

    id: str
    host: HostId
    grants: frozenset[str] | None
    """None keeps the grants of a listed host and gives a new one the defaults."""
    expires_at: WallMs
    mac_key: bytes
    digest: bytes
    login: str
    """The temporary user on the managed broker, if there is one."""
    used_by: bytes = b""
    epoch: int = 0
    """The host's epoch when it used the invitation. A higher one shows that it has finished joining."""
    is_replaced: bool = False
    is_closed: bool = False
    extra_grants: frozenset[str] = frozenset()
    """The part of the grants with which a release before 0.3.0 could not sign a fleet file."""
    own: bool = False
    """Whether the host and the owner's host also get `OWN_GRANTS`."""
    new_gen: int = 0
    """If the invitation replaces the host's keys, the generation of the new one."""

    def is_open(self, now: WallMs) -> bool:
        return not (self.is_closed or self.is_replaced or now > self.expires_at)


def issue(paths: Paths, invitation: Invitation, grants: frozenset[str] | None, *, own: bool = False) -> None:
    """Record a new invitation, which replaces any earlier one for the same host."""
    record = InvitationRecord(
        id=invitation.id,
        host=invitation.host,
        grants=None if grants is None else grants - extra_grants(grants),
        extra_grants=extra_grants(grants or ()),
        own=own,
        new_gen=invitation.new_gen,
        expires_at=invitation.expires_at,
        mac_key=invitation.mac_key,
        digest=invitation.digest,
        login="" if invitation.user else invitation.temporary_login[0],
    )
    with locked(_folder(paths)):
        for earlier in list_invitations(paths):
            if earlier.host == record.host:
                _write(paths, msgspec.structs.replace(earlier, is_replaced=True))
        _write(paths, record)


def list_invitations(paths: Paths) -> Iterator[InvitationRecord]:
    """Yield the records. One that cannot be read admits nobody and is left out."""
    for name in list_names(_folder(paths)):
        with contextlib.suppress(ConfigError, msgspec.DecodeError):
            if name.endswith(".json") and (data := read_private(_folder(paths) / name)):
                yield msgspec.json.decode(data, type=InvitationRecord)


def admit(paths: Paths, request: JoinRequest, mac: bytes, epochs: dict[HostId, int], now: WallMs) -> InvitationRecord:
    """Add the requesting host to the fleet file, unless it is listed with that key. Raise `JoinRefused` to refuse."""
    with locked(_folder(paths)):
        record = next((each for each in list_invitations(paths) if each.id == request.invitation), None)
        if record is None:
            raise JoinRefused("withdrawn", "the owner has no record of this invitation")
        _check(record, request, mac, now)
        key, fleet = HostKey(record.host, request.gen, request.key), owned_fleet(paths)[1]
        listed = fleet.hosts.get(record.host)
        if fleet.is_revoked(key.host):
            raise JoinRefused("revoked", f"host {record.host!r} was revoked")
        is_new_key = fleet.key(key.host, key.gen) != key.key
        if listed is not None and is_new_key and series_of(record.new_gen) <= listed.series:
            way_out = f"to replace that machine, run `fleettrio invite {record.host} --replace` on the owner's host"
            raise JoinRefused("host-id-taken", f"host {record.host!r} is in the fleet with a different key; {way_out}")
        is_first = not record.used_by
        if is_first:  # first, so that a crash cannot leave the invitation open to a second key
            record = msgspec.structs.replace(record, used_by=request.key, epoch=epochs.get(record.host, 0))
            _write(paths, record)
        current = listed.grants if listed else DEFAULT_GRANTS
        grants = current if record.grants is None else record.grants | record.extra_grants
        if is_new_key or (is_first and (record.own or grants != current)):
            add_host(paths, key, grants, now, own=record.own, replace=bool(record.new_gen))
        return record


def _check(record: InvitationRecord, request: JoinRequest, mac: bytes, now: WallMs) -> None:
    is_authentic = request.has_mac(mac, record.mac_key)
    if is_authentic and record.new_gen not in (0, request.gen):  # earlier releases ignore that field
        raise JoinRefused("outdated", "this release cannot replace a host; update fleettrio and use the same line")
    if not is_authentic or request.digest != record.digest:
        raise JoinRefused("altered", "the invitation differs from the one that the owner issued")
    if record.used_by and (record.used_by != request.key or record.is_closed):
        raise JoinRefused("used", "the invitation has already been used")
    if record.is_replaced:
        raise JoinRefused("withdrawn", f"a newer invitation for {record.host} has replaced this one")
    if record.is_closed or now > record.expires_at:
        raise JoinRefused("expired", "the invitation has expired")


def close(paths: Paths, record: InvitationRecord) -> None:
    """Record that the invitation admits no further request, and that its temporary login is gone."""
    with locked(_folder(paths)):
        _write(paths, msgspec.structs.replace(record, is_closed=True))


def prune(paths: Paths, record: InvitationRecord, now: WallMs) -> None:
    """Delete the record if it is no longer needed."""
    if record.is_closed and now > record.expires_at + _KEEP_MS:
        (_folder(paths) / f"{record.id}.json").unlink(missing_ok=True)


def _folder(paths: Paths) -> Path:
    return paths.keys_dir / "invitations"


def _write(paths: Paths, record: InvitationRecord) -> None:
    write_private(_folder(paths) / f"{record.id}.json", msgspec.json.encode(record), replace=True)
