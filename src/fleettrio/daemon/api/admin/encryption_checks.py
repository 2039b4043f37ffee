"""Diagnose hosts that cannot decrypt.

A host that gets plaintext is not a problem, because a fleet may mix releases. One that gets nothing is.
"""

from __future__ import annotations

from collections.abc import Iterator

from fleettrio.core.fleet.encryption import Encryption, Support
from fleettrio.core.gateway import Gateway
from fleettrio.daemon.api.views.encryption import old_release
from fleettrio.ids import HostId
from fleettrio.schema.fleet import CANNOT_DECRYPT, Check

__all__ = ("encryption_checks",)

_NAME = "encryption"


def encryption_checks(gateway: Gateway) -> list[Check]:
    """Return a check for each host that cannot decrypt, or a single one if there are peers and all get ciphertext."""
    peers = list(_peers(gateway))
    checks = [check for peer in peers if (check := _check(gateway, *peer))]
    if checks or not peers:
        return checks
    detail = "messages to all hosts are encrypted" + (" (required)" if gateway.encryption.is_required else "")
    return [Check(_NAME, True, detail)]


def _peers(gateway: Gateway) -> Iterator[tuple[HostId, Encryption, bool]]:
    """Yield each trusted host of the fleet and of the coordinator, its realm's record, and if it is a contact's."""
    fleet, leads = gateway.fleet, gateway.leads
    for host in sorted(fleet.hosts):
        if host != gateway.settings.me.host and fleet.trusts(host):
            yield host, gateway.encryption, False
    for coord_id in leads.other_leads() if leads.is_configured else ():
        if lead_host := leads.fleet.host_of_lead(coord_id):
            yield lead_host, gateway.coordinator_encryption, True


def _check(gateway: Gateway, host: HostId, encryption: Encryption, is_lead: bool) -> Check | None:
    support = encryption.support(host)
    if support not in CANNOT_DECRYPT:
        return None
    name = f"{_NAME} {gateway.leads.address(host) if is_lead else host}"
    cause, fix = old_release(host, gateway, is_lead=is_lead), f"update fleettrio on {host}"
    if encryption.is_required:
        detail = f'{cause}, and `[host] encryption` is "required", so messages to and from it fail'
        return Check(name, False, detail, fix, "not-encrypted")
    if support is Support.ROLLED_BACK:
        detail = f"{cause} after a rollback, so messages to and from it fail"
        return Check(name, False, detail, f"{fix}, or allow plaintext: fleettrio host forget {host}", "rolled-back")
    return Check(name, True, f"{cause}, so messages to and from it are unencrypted; {fix}", reason="unencrypted")
