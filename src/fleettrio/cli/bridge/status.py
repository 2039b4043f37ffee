"""`status`: summarise a bridge root from its files. It changes nothing and opens no connection."""

import contextlib
from collections import Counter
from collections.abc import Iterator, Mapping

import click
import msgspec

from fleettrio._util.durations import format_duration
from fleettrio._util.files import list_messages, list_names
from fleettrio.bridge import quarantine
from fleettrio.bridge.amq.names import is_name
from fleettrio.bridge.amq.root import TRANSPORT_ACCEPTED, Root
from fleettrio.bridge.amq.spool import read_destination
from fleettrio.bridge.keys import read_identity
from fleettrio.bridge.outgoing import spool_handles
from fleettrio.bridge.receipts import COMMITTED, now_ms
from fleettrio.bridge.refusals import HINTS, Refusal
from fleettrio.bridge.settings import Bridge, open_bridge
from fleettrio.cli.bridge.common import examples, root_option
from fleettrio.cli.bridge.trust import PeerView, view_peers
from fleettrio.cli.common.options import json_option
from fleettrio.cli.common.output import echo, print_json
from fleettrio.config.paths import filesystem_of
from fleettrio.errors import ConfigError

_VOLATILE = {"tmpfs": "a reboot", "ramfs": "a reboot"} | dict.fromkeys(
    ("overlay", "fuse.fuse-overlayfs"), "a container reset"
)


class _Warning(msgspec.Struct):
    reason: str
    detail: str


class _Status(msgspec.Struct, kw_only=True):
    root: str
    host: str
    rendezvous: str
    polled_at: int
    peers: list[PeerView]
    waiting: dict[str, int]
    unread: dict[str, int]
    dropped: int
    receipts: dict[str, int]
    uncertain: list[str]
    quarantine: list[Refusal]
    warnings: list[_Warning] = []


@click.command(epilog=examples("status", "status --json"))
@root_option
@json_option
def status(root: Root, as_json: bool) -> None:
    """Show peers, waiting messages, receipts and problems."""
    result = _collect(open_bridge(root))
    if as_json:
        print_json(result)
        return
    age = format_duration((now_ms() - result.polled_at) / 1000)
    courier = f"last polled {age} ago" if result.polled_at else "`run` is not polling"
    rows = {
        "host": result.host,
        "root": result.root,
        "rendezvous": f"{result.rendezvous}, {courier}" if result.rendezvous else "none; use export and apply-file",
        "peers": ", ".join(f"{peer.host} (wire {peer.wire})" for peer in result.peers),
        "to send": _counts(result.waiting),
        "to apply": f"{result.dropped} in {root.drop}" if result.dropped else "",
        "unread": _counts(result.unread),
        "receipts": _counts(result.receipts),
    }
    for label, text in rows.items():
        echo(f"{label:<12}{text or 'none'}", indent=" " * 12)
    for warning in result.warnings:
        echo(f"warning: {warning.detail}", indent="  ")
    if result.quarantine:
        echo(f"hint: then run `fleettrio-bridge apply-file --retry`, or empty {root.quarantine}", indent="  ")


def _counts(counts: Mapping[str, int]) -> str:
    return ", ".join(f"{name}: {count}" for name, count in counts.items() if count)


def _collect(bridge: Bridge) -> _Status:
    root, handles, polled_at = bridge.root, bridge.settings.receive, 0
    with contextlib.suppress(FileNotFoundError):
        polled_at = root.alive.stat().st_mtime_ns // 1_000_000
    folders = (root.receipts, *map(root.consumer_receipts, handles))
    stages = Counter(name.rpartition("__")[2] for folder in folders for name in list_names(folder))
    result = _Status(
        root=str(root.path),
        host=bridge.host,
        rendezvous=bridge.settings.rendezvous_origin,
        polled_at=polled_at,
        peers=view_peers(bridge),
        waiting=dict(Counter(_waiting_hosts(root))),
        unread={handle: len(list_messages(root.inbox(handle) / "new")) for handle in handles},
        dropped=len(list_names(root.drop)),
        receipts={stage: stages[f"{stage}.json"] for stage in (TRANSPORT_ACCEPTED, COMMITTED, "drained")},
        uncertain=sorted({*list_names(root.uncertain), *list_names(root.staged)}),
        quarantine=quarantine.refusals(root),
    )
    result.warnings.extend(_warnings(bridge, result))
    return result


def _waiting_hosts(root: Root) -> Iterator[str]:
    """Yield the destination host of each unsent message, or `?` if it has none."""
    for handle in spool_handles(root):
        folder = root.outbox(handle) / "new"
        for path in map(folder.joinpath, list_messages(folder)):
            host = ""
            with contextlib.suppress(OSError):
                host = read_destination(path).partition("/")[0]
            if host or path.exists():
                yield host if is_name(host) else "?"


def _warnings(bridge: Bridge, result: _Status) -> Iterator[_Warning]:
    try:
        read_identity(bridge.root)
    except ConfigError as error:
        yield _Warning("identity", f"nothing can be sent: {error}; {error.hint}".removesuffix("; "))
    if (kind := filesystem_of(bridge.root.path)) in _VOLATILE:
        yield _Warning("volatile-root", f"the root is on {kind}, so {_VOLATILE[kind]} loses its key and messages")
    yield from (_Warning("peer", peer.problem) for peer in result.peers if peer.problem)
    if stuck := {host: count for host, count in result.waiting.items() if host not in bridge.settings.peers}:
        yield _Warning("no-peer", f"spooled messages are addressed to hosts that are not peers ({_counts(stuck)})")
    if result.uncertain:
        yield _Warning(
            "uncertain",
            f"{len(result.uncertain)} uncertain: received, but not acknowledged; poll, or apply the same files again",
        )
    for reason, hint in HINTS.items():
        if details := [each.detail for each in result.quarantine if each.reason == reason]:
            yield _Warning("quarantine", f"{len(details)} in quarantine ({reason}): {details[0]}; {hint}")
