"""Explain why a message was sent unencrypted, or could not be read by its recipient's host."""

from __future__ import annotations

from collections.abc import Sequence

from fleettrio.core.control.claims import CLAIM_UNDECIDED
from fleettrio.core.fleet.encryption import NOT_ENCRYPTED, Encryption, Support
from fleettrio.core.gateway import Gateway
from fleettrio.core.model.rows import InboxRow, SentRow
from fleettrio.core.state.outcomes import REFUSED
from fleettrio.ids import HostId
from fleettrio.schema.fleet import CANNOT_DECRYPT
from fleettrio.wire.envelope import Kind, decode_envelope
from fleettrio.wire.sealing import SEALED_KINDS, UNOBTAINABLE_CLAIM

__all__ = (
    "UNREAD",
    "is_ciphertext",
    "old_release",
    "reached_old_host",
    "rollback_hint",
    "unencrypted_warning",
    "was_encrypted",
)

UNREAD = "it arrived encrypted while this host ran a release that could not read it"


def was_encrypted(row: SentRow, members: Sequence[SentRow] = ()) -> bool | None:
    """Return whether a message left this host encrypted, or None if it never left. Any copy of a broadcast counts."""
    if not members:
        return row.is_encrypted
    known = [each.is_encrypted for each in (row, *members) if each.is_encrypted is not None]
    return all(known) if known else None


def unencrypted_warning(row: SentRow, gateway: Gateway, members: Sequence[SentRow] = ()) -> str:
    """Name the hosts that caused a message to be sent unencrypted. A broadcast has the warning on its parent row."""
    if row.kind not in SEALED_KINDS or (row.kind == Kind.BROADCAST and not row.is_head):
        return ""
    encryption, is_lead = _encryption_for(row, gateway), row.kind == Kind.COORD
    hosts = {each.to_host for each in (row, *members) if each.is_encrypted is False and not each.is_head}
    old = sorted(host for host in hosts if encryption.support(host) in CANNOT_DECRYPT)
    if not old:
        return "sent unencrypted, because the sender or a recipient ran a release without encryption"
    causes = "; ".join(old_release(host, gateway, is_lead=is_lead) for host in old)
    return f"sent unencrypted, because {causes}; update fleettrio there"


def old_release(host: HostId, gateway: Gateway, *, is_lead: bool = False) -> str:
    """Say that `host` cannot decrypt, with the version that it announced. A contact's host announces none."""
    if is_lead:
        return f"{host}, the host of {gateway.leads.address(host)}, runs a release without encryption"
    peer = gateway.roster.peers.get(host)
    version = f" (version {peer.version})" if peer and peer.version else ""
    return f"{host} runs a release without encryption{version}"


def reached_old_host(row: SentRow, gateway: Gateway) -> str:
    """Explain a failure that the outer header's claim caused on an earlier release. Return "" for any other failure."""
    if not row.is_encrypted:
        return ""
    encryption, host = _encryption_for(row, gateway), row.to_host
    support = encryption.support(host)
    if row.kind == Kind.COORD:  # it has no claim of its own, and other refusals share the reason code
        is_match = row.reason == f"{REFUSED}not-authorised at {host}" and "claim" in row.detail
    else:
        is_match = row.reason == CLAIM_UNDECIDED and (
            support in CANNOT_DECRYPT or not decode_envelope(row.header).claim
        )
    if not is_match:
        return ""
    fix = f"send a new message once fleettrio is updated on {host}"
    if not encryption.is_required:
        when = "now" if support is Support.UNSUPPORTED else f"after `fleettrio host forget {host}`"
        fix += f", or {when} to send it unencrypted"
    return f"it was encrypted, and the release on {host} could not read it; {fix}"


def rollback_hint(row: SentRow, gateway: Gateway) -> str:
    """Return the text to append to a `not-encrypted` failure that `host forget` would prevent, or else ""."""
    encryption = _encryption_for(row, gateway)
    if row.reason != NOT_ENCRYPTED or encryption.is_required or not encryption.send_error(row.to_host):
        return ""
    return f"; to send it unencrypted instead, first run `fleettrio host forget {row.to_host}`"


def is_ciphertext(row: InboxRow | SentRow) -> bool:
    """Return whether an earlier release of this host stored the message without being able to open it."""
    return isinstance(row, InboxRow) and row.claim == UNOBTAINABLE_CLAIM


def _encryption_for(row: SentRow, gateway: Gateway) -> Encryption:
    return gateway.coordinator_encryption if row.kind == Kind.COORD else gateway.encryption
