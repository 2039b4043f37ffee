"""Diagnose what a restore from an older backup can cause: conflicting or outdated fleet files, and a replaced key."""

from fleettrio.config.paths import Paths
from fleettrio.core.gateway import Gateway
from fleettrio.errors import ConfigError
from fleettrio.identity.keys import read_host_key, read_rotation
from fleettrio.identity.rotation import is_replaced
from fleettrio.schema import Check
from fleettrio.wire.fleet import Fleet

_NAME, _REASON = "fleet file", "fleet-file-conflict"
_TO_OWNER = "`fleettrio host export > fleet.cbor` on {}, then `fleettrio host import fleet.cbor` on the owner's host"


def fleet_file_problems(gateway: Gateway, *, is_owner: bool) -> list[Check]:
    """Report the conflicts that the owner has not merged yet, and a member that lacks the newest revision."""
    fleet, roster, problems = gateway.fleet, gateway.roster, []
    if fleet.conflicts:
        revisions = " and ".join(map(str, fleet.conflicts))
        detail = f"the owner signed conflicting revisions ({revisions}); the revocations of all of them apply here"
        fix = "start the owner's daemon, which merges them, or run " + _TO_OWNER.format("this host")
        problems.append(Check(_NAME, False, detail, fix, _REASON))
    for host, peer in sorted(roster.peers.items()):
        if not fleet.trusts(host):
            continue
        if roster.has_conflict(peer):
            detail = f"{host} has another revision {fleet.rev} than this host"
        elif is_owner and peer.trust_rev > fleet.rev:
            detail = f"{host} has revision {peer.trust_rev}, but this host, the owner, has only revision {fleet.rev}"
        else:
            continue
        fix = f"wait until {host} and the owner are both online, or run " + _TO_OWNER.format(host)
        problems.append(Check(f"{_NAME} {host}", False, detail, fix, _REASON))
    return problems if problems or is_owner else _outdated_problems(gateway)


def _outdated_problems(gateway: Gateway) -> list[Check]:
    """Report a missing revision. Peers send none to a host whose key it revokes, because they refuse its heartbeats."""
    fleet = gateway.fleet
    peers = (peer for peer in gateway.roster.peers.values() if fleet.trusts(peer.host))
    newest = max(peers, key=lambda peer: peer.trust_rev, default=None)
    if newest is None or newest.trust_rev <= fleet.rev or not fleet.trusts(gateway.settings.me.host):
        return []
    detail = f"{newest.host} has revision {newest.trust_rev}, but this host has only revision {fleet.rev}"
    fix = (
        "if it does not arrive within a minute, this host's key may have been replaced: run `fleettrio host export > "
        f"fleet.cbor` on {newest.host}, then `fleettrio host import fleet.cbor` and `fleettrio doctor` here"
    )
    return [Check(_NAME, False, detail, fix, "fleet-file-outdated")]


def replaced_key_problems(paths: Paths, fleet: Fleet) -> list[Check]:
    """Report a host that lacks its newest key."""
    try:
        key = read_host_key(paths)
        if key is None or not is_replaced(key, read_rotation(paths, key), fleet):
            return []
    except ConfigError as error:
        return [Check("own key", False, str(error), error.hint)]
    detail = f"the fleet has replaced this host's key (generation {key.gen}), so it cannot decrypt new messages"
    remedy = f"run `fleettrio invite {key.host} --replace` on the owner's host and join again"
    if paths.owner_key_file.exists():
        remedy = "run: fleettrio host rotate"
    return [Check("own key", False, detail, f"restore a newer backup, or {remedy}", "key-replaced")]
