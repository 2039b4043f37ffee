"""Describe the bridge for `list`, `status` and `doctor`."""

import contextlib
import os

from fleettrio._util.files import list_names, read_regular
from fleettrio._util.usertext import decode_lenient
from fleettrio.bridge.amq.root import Root
from fleettrio.config.settings import Config
from fleettrio.core.gateway import Gateway
from fleettrio.core.model.events import Backlog
from fleettrio.daemon.bridge.spool import is_full
from fleettrio.daemon.views.times import ago
from fleettrio.ids import HostId, WallMs
from fleettrio.schema.fleet import BridgeView, Check
from fleettrio.wire.kinds import Kind


def bridge_view(gateway: Gateway, host: HostId) -> BridgeView | None:
    """Return the state of the bridge to `host`, or None if the host is not bridged."""
    status = gateway.links.bridge.status
    backlog = status.backlog.get(host, Backlog())
    return BridgeView(status.is_live, backlog.count, backlog.bytes) if host in gateway.roster.bridged else None


def bridge_checks(gateway: Gateway, config: Config, now: WallMs) -> list[Check]:
    """Check the bridge root, the courier and each bridged host."""
    if not gateway.roster.bridged:
        return []
    root, status = Root(config.bridge_root), gateway.links.bridge.status
    checks = [_root_check(gateway, root)]
    with contextlib.suppress(OSError):
        if count := sum(name.endswith(".reason") for name in list_names(root.quarantine)):
            checks.append(Check("quarantine", False, f"refused bridge envelopes: {count}", "fleettrio-bridge status"))
    members, bridged = gateway.roster.fleet_hosts - {gateway.settings.me.host}, gateway.roster.bridged
    # Both can be deliberate: a peer may be a plain AMQ host, and not every pair of hosts needs a bridge.
    if others := sorted(bridged - members):
        checks.append(Check("routes", True, f"bridged, but not in the fleet file: {', '.join(others)}"))
    if gateway.link.is_standalone and (others := sorted(members - bridged)):
        checks.append(Check("routes", True, f"no broker or bridge leads to {', '.join(others)}"))
    for host in status.unknown_senders:
        detail = f"messages from {host} are left unread until it is in both the fleet file and [bridge] hosts"
        checks.append(Check(f"bridge {host}", False, detail, "add it to both, then fleettrio restart"))
    hosts = sorted((bridged & members).difference(status.unknown_senders))
    return checks + [_host_check(gateway, root, host, now) for host in hosts if not gateway.fleet.is_revoked(host)]


def _root_check(gateway: Gateway, root: Root) -> Check:
    status, me = gateway.links.bridge.status, gateway.settings.me.host
    if status.error:
        return Check("bridge", False, status.error, f"check the permissions and free space of {root.path}")
    try:
        owner = decode_lenient(read_regular(root.host_id_file, 1024)).strip()
    except OSError:
        return Check("bridge", False, f"{root.path} has no bridge identity", "fleettrio-bridge init")
    if owner != me:
        fix = "set [bridge] root to another folder, then run fleettrio-bridge init"
        return Check("bridge", False, f"{root.path} belongs to the host {owner!r}, not {me}", fix)
    if status.is_live:
        return Check("bridge", True, "the courier is connected to the rendezvous")
    if os.path.exists(root.alive):  # a courier that is stopped deliberately removes the file
        detail = "the courier has crashed or cannot reach the rendezvous"
        return Check("bridge", False, detail, "restart `fleettrio-bridge run` and read its output")
    return Check("bridge", True, "no courier is connected; messages move by `fleettrio-bridge export` or `push`")


def _host_check(gateway: Gateway, root: Root, host: HostId, now: WallMs) -> Check:
    name, peer = f"bridge {host}", gateway.roster.peers.get(host)
    backlog = gateway.links.bridge.status.backlog.get(host, Backlog())
    if not os.path.exists(root.trusted / host):
        fix = f"fleettrio-bridge trust add LINE (on {host}, `fleettrio-bridge identity public` prints it)"
        return Check(name, False, f"the bridge does not trust {host}", fix)
    if is_full(backlog, Kind.SEND):
        fix = f"fleettrio-bridge run, or fleettrio-bridge export {host} --out DIR"
        return Check(name, False, f"the spool for {host} is full, so new messages fail", fix)
    if peer is None or not peer.heard_at:
        return Check(
            name, False, f"no directory of agents has arrived from {host}", gateway.roster.directory_hint(host)
        )
    return Check(name, True, f"last seen {ago(peer.heard_at, now)} ago; {backlog.count} waiting for the bridge")
