"""Generate the table of message kinds, with their exchanges, lifetimes and required grants."""

import msgspec

from fleettrio.core.model.envelopes import exchange_for
from fleettrio.core.model.kinds import REPORTED_KINDS, is_persistent, tier_of
from fleettrio.wire.envelope import default_lifetime_ms, longest_lifetime_ms
from fleettrio.wire.fleet import ALL_GRANTS
from fleettrio.wire.kinds import Kind
from tests.support.core.builders import fleet_of

HEADER = (
    "Kind",
    "Exchange",
    "Tier",
    "Persistent",
    "Default lifetime",
    "Maximum lifetime",
    "Required grant",
    "Dead letter reported",
)
SPAWN_GRANT = "spawn:coder"


def render() -> str:
    """Render the table as Markdown, one row per kind."""
    lines = [HEADER, ("---",) * len(HEADER), *(_cells(kind) for kind in Kind)]
    return "".join(f"| {' | '.join(line)} |\n" for line in lines)


def _cells(kind: Kind) -> tuple[str, ...]:
    push_ms, pull_ms = (default_lifetime_ms(kind, takes=mode) for mode in ("push", "pull"))
    return (
        kind,
        "bridge only" if kind == Kind.DIRECTORY else f"`{exchange_for(kind)}`",
        tier_of(kind).name.lower(),
        "yes" if is_persistent(kind) else "",
        _duration(push_ms) + (f", {_duration(pull_ms)} for a pull client" if pull_ms != push_ms else ""),
        _duration(longest_lifetime_ms(kind)),
        _grants(kind),
        "yes" if kind in REPORTED_KINDS else "",
    )


def _grants(kind: Kind) -> str:
    """List the grants that each allow a host to send this kind, or return "" if none is needed."""
    if _allows(kind, ""):
        return ""
    sufficient = [grant for grant in (*sorted(ALL_GRANTS), SPAWN_GRANT) if _allows(kind, grant)]
    return " or ".join(f"`{grant.replace('coder', '<profile>')}`" for grant in sufficient)


def _allows(kind: Kind, grant: str) -> bool:
    fleet = fleet_of(("alpha",))
    (host,) = fleet.hosts.values()
    host = msgspec.structs.replace(host, grants=frozenset({grant} - {""}))
    return msgspec.structs.replace(fleet, hosts={host.host: host}).allows(host.host, kind)


def _duration(ms: int) -> str:
    for unit, size in (("d", 86_400_000), ("h", 3_600_000), ("min", 60_000)):
        if ms >= size and ms % size == 0:
            return f"{ms // size} {unit}"
    return f"{ms // 1000} s"
