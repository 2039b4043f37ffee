"""Decide what `fleettrio connect` may do, from the descriptions of this host and the other. Nothing here does I/O."""

import ipaddress
import re
from collections.abc import Mapping

import msgspec

from fleettrio.config.settings import default_host_id
from fleettrio.ssh.description import Description
from fleettrio.ssh.links import Link
from fleettrio.ssh.platforms import has_stable_name
from fleettrio.ssh.shell import ConnectError
from fleettrio.wire.fleet import fleet_wide_control, limited_to

_REVOKED = "host {} was revoked, and its id cannot be used again"


class Request(msgspec.Struct, frozen=True, kw_only=True):
    """The arguments of `connect`."""

    destination: str
    name: str = ""
    host: str = ""
    own: bool | None = None
    """None keeps the earlier choice."""
    replace: bool = False


class Plan(msgspec.Struct, frozen=True, kw_only=True):
    """The ids of the two hosts, and what is left to do to make them members of one fleet."""

    host: str
    peer: str
    founds: bool
    is_owner: bool
    """Whether this host runs the broker."""
    joins: bool
    """Whether the host without the broker has yet to join."""
    replaces: bool
    """Whether it takes the id of a lost machine."""


class GrantChange(msgspec.Struct, frozen=True):
    host: str
    grants: frozenset[str]
    removes: bool = False


def make_plan(request: Request, me: Description, peer: Description, links: Mapping[str, Link]) -> Plan:
    """Return the plan, or raise `ConnectError` if the hosts cannot be connected as requested."""
    where = request.destination
    if _is_one_home(me, peer):
        hint = "connect to another machine; one that shares this home folder needs its own FLEETTRIO_HOME"
        raise ConnectError("shared-home", f"{where} has this host's own key and store", hint)
    _check_fleets(where, me, peer)
    _check_not_revoked(where, me, peer)
    host, name = _choose_ids(request, me, peer, links)
    _check_links(request, peer, host, name, links.get(name))
    is_owner = not peer.broker
    owner, member, member_id, option = (me, peer, name, "--name") if is_owner else (peer, me, host, "--host")
    if member_id in owner.revoked:
        raise ConnectError("revoked", _REVOKED.format(member_id), f"choose another id with {option}")
    listed = owner.members.get(member_id)
    is_listed = listed is not None and member.key in listed.keys
    is_taken = listed is not None and not is_listed
    if is_taken and not (request.replace or member.is_joining):
        hint = f"if that machine was rebuilt or lost, use --replace; otherwise choose another id with {option}"
        raise ConnectError("id-taken", f"another machine has the id {member_id} in fleet {owner.fleet}", hint)
    return Plan(
        host=host,
        peer=name,
        founds=not owner.fleet,
        is_owner=is_owner,
        joins=member.is_joining or not (is_listed and member.has_login),
        replaces=is_taken and request.replace,
    )


def _check_not_revoked(where: str, me: Description, peer: Description) -> None:
    for machine, one, other, option in ((where, peer, me, "--name"), ("this host", me, peer, "--host")):
        if one.fleet and one.host in other.revoked:
            hint = f"run `fleettrio uninstall --purge` on {machine}, which keeps worktrees; then pass {option} NEW-ID"
            raise ConnectError("revoked", _REVOKED.format(one.host), hint)


def _choose_ids(request: Request, me: Description, peer: Description, links: Mapping[str, Link]) -> tuple[str, str]:
    """Return the ids of this host and of the other."""
    where = request.destination
    known = next((host for host, link in links.items() if link.ssh == where), "")
    host = _choose_id("this host", "--host", request.host, me, me.host)
    name = _choose_id(where, "--name", request.name, peer, known or _default_id(where, peer.node))
    if host == name:
        raise ConnectError(
            "id-taken", f"both machines would have the id {host}", "choose another with --name or --host"
        )
    return host, name


def _check_links(request: Request, peer: Description, host: str, name: str, link: Link | None) -> None:
    """Raise `ConnectError` if the peer keeps a link to this host, or if `link` leads to it on another machine."""
    where = request.destination
    if host in peer.links:
        hint = f"one link serves both ways; to open it from here instead, run `fleettrio disconnect {host}` on {name}"
        raise ConnectError("linked", f"{name} already keeps a link to this host", hint)
    is_elsewhere = link and link.ssh != where and link.node != peer.node and has_stable_name(peer.system)
    if link and is_elsewhere and peer.fleet and not request.replace:
        message = f"{where} has the key and store of host {name}, which runs on {link.ssh}: they share a home folder"
        hint = f"export another FLEETTRIO_HOME in the login shell of {where}; if {name} has moved there, use --replace"
        raise ConnectError("shared-home", message, hint)


def _is_one_home(me: Description, peer: Description) -> bool:
    """Compare the best evidence that there is. Many machines have a default name, such as `ubuntu`."""
    if me.key or peer.key:
        return me.key == peer.key
    if peer.token_digest:
        return me.token_digest == peer.token_digest
    return (me.node, me.token_file) == (peer.node, peer.token_file)


def _check_fleets(where: str, me: Description, peer: Description) -> None:
    if me.fleet and peer.fleet and (me.fleet, me.owner) != (peer.fleet, peer.owner):
        message = f"this host is in fleet {me.fleet}, and {where} is in fleet {peer.fleet}"
        hint = "a host belongs to one fleet; to run a second host here, set FLEETTRIO_HOME to another folder"
        raise ConnectError("other-fleet", message, hint)
    if (fleet := me.fleet or peer.fleet) and not (me.broker or peer.broker):
        message = f"neither this host nor {where} runs a managed broker for fleet {fleet}"
        hint = "run `fleettrio connect` on the fleet owner's host, or `fleettrio invite` if the broker is external"
        raise ConnectError("no-broker", message, hint)


def _choose_id(whose: str, option: str, wanted: str, host: Description, default: str) -> str:
    if not host.has_fixed_id:
        return wanted or default
    if wanted and wanted != host.host:
        raise ConnectError("other-host", f"{whose} has the id {host.host}, which cannot be changed", f"omit {option}")
    return host.host


def _default_id(destination: str, node: str) -> str:
    """Return an id from the destination's first label, or from the machine's own name if it is only an address."""
    name = destination.removeprefix("ssh://").rpartition("@")[2].rstrip("/")
    if destination.startswith("ssh://"):
        name = re.sub(r":\d+$", "", name)
    try:
        ipaddress.ip_address(name.strip("[]"))
    except ValueError:
        return default_host_id(node if name == "localhost" else name)
    return default_host_id(node)


def grant_changes(own: bool | None, plan: Plan, me: Description, peer: Description) -> list[GrantChange]:
    """Return the changes that let this host control the other, and the other way round if it is the user's `own`.

    No added grant applies to a third host, except that `own` does to the user's other machines.
    """
    owner = me if plan.is_owner else peer
    mine = owner.members[plan.host].grants
    theirs = owner.members[plan.peer].grants

    def over(host: str, target: Description) -> frozenset[str]:
        limited = ["pause", *(f"spawn:{profile}" for profile in target.profiles)]
        return frozenset({f"manage:{host}", *(f"{grant}@{host}" for grant in limited)})

    if own or (own is None and "own" in mine & theirs):
        changes = [
            GrantChange(plan.host, (over(plan.peer, peer) | {"own"}) - mine),
            GrantChange(plan.peer, (over(plan.host, me) | {"own"}) - theirs),
        ]
    else:
        changes = [GrantChange(plan.host, over(plan.peer, peer) - mine)]
    if own is False:
        removed = control_of(owner, plan.peer, plan.host) - {"own"}
        # The other host keeps its control over the hosts that it manages.
        managed = [host for host in owner.members if host != plan.host and f"manage:{host}" in theirs]
        changes.append(GrantChange(plan.peer, limited_to(managed, theirs) - theirs))
        changes.append(GrantChange(plan.peer, removed, removes=True))
        member = plan.peer if plan.is_owner else plan.host
        changes.append(GrantChange(member, owner.members[member].grants & {"own"}, removes=True))
    return [change for change in changes if change.grants]


def control_of(owner: Description, host: str, target: str) -> frozenset[str]:
    """Return the grants with which `host` can do more to the agents of `target` than message them."""
    grants = owner.members[host].grants
    limited = {each for each in grants if each == f"manage:{target}" or each.endswith(f"@{target}")}
    return fleet_wide_control(grants) | limited | (grants & owner.members[target].grants & {"own"})
