"""Know which hosts reach the broker through an ssh link, and why a link is down.

One end of a link is usually a laptop, so an outage of a night or a weekend is ordinary.

Rules:
1. A member behind a link announces that in its heartbeats, so every host knows it. Only the host that opens a link
   knows its state.
2. Unless its sender says otherwise, a message that crosses a link waits for the broker and has the longest lifetime.
3. A link that is not up explains a host's absence, unless that host has been heard since: it may have another route.
4. Only the host that opens a link notifies its operator of an outage. One that needs the operator is reported once,
   until the other host is heard again.
"""

from collections.abc import Iterable

import msgspec

from fleettrio.core.fleet.link import BrokerLink
from fleettrio.core.fleet.roster import Roster
from fleettrio.core.model.actions import Fail
from fleettrio.core.model.events import SessionClosed, SshLink
from fleettrio.core.model.requests import SendRequested
from fleettrio.core.model.rows import Peer
from fleettrio.core.model.settings import Settings
from fleettrio.errors import NO_BROKER
from fleettrio.ids import HostId, Now, Seconds, WallMs
from fleettrio.states import LINK_NEEDS_OPERATOR, link_advice, link_text
from fleettrio.wire.kinds import Kind, default_lifetime_ms, longest_lifetime_ms

_BEHIND_LINK, _OWNER = "SSH", "OWNER"


def announced_words(settings: Settings) -> tuple[str, ...]:
    """Return the words by which a host says that it is behind a link, or owns the fleet and thus a link's broker."""
    words = (_BEHIND_LINK,) if settings.is_behind_link else ()
    return (*words, _OWNER) if settings.is_owner else words


class LinkOutage(msgspec.Struct, frozen=True):
    """Why a host or the broker cannot be reached, and what to do."""

    text: str
    advice: str


class SshRoutes:
    """The ssh links of the fleet, as far as this host knows them."""

    def __init__(self, settings: Settings, roster: Roster, broker: BrokerLink) -> None:
        self._me = settings.me.host
        self._is_owner = settings.is_owner
        self._roster = roster
        self._broker = broker
        self.members = {peer.host for peer in roster.peers.values() if _BEHIND_LINK in peer.kinds}
        """The hosts that are behind a link, which may include this one."""
        if settings.is_behind_link:
            self.members.add(self._me)
        self.links: dict[HostId, SshLink] = {}
        """The links that this host opens."""
        self.down_since: dict[HostId, Seconds] = {}
        self._heard: set[HostId] = set()
        """The hosts that have been heard since their link was last up."""
        self._reported: dict[HostId, set[str]] = {}

    # --- events

    def update(self, links: Iterable[SshLink], now: Now) -> list[SshLink]:
        """Replace the links, and return those of which the operator must be told."""
        tried = {host: since for host, since in self.down_since.items() if self.links[host].state != "off"}
        self.links = {link.host: link for link in links}
        self.down_since = {host: tried.get(host, now.mono) for host, link in self.links.items() if link.state != "up"}
        self._heard.intersection_update(self.down_since)
        self._reported = {host: self._reported.get(host, set()) for host in self.links}
        news = [one for one in self.links.values() if one.state in LINK_NEEDS_OPERATOR - self._reported[one.host]]
        for link in news:
            self._reported[link.host].add(link.state)
        return news

    def on_heartbeat(self, peer: Peer) -> None:
        (self.members.add if _BEHIND_LINK in peer.kinds else self.members.discard)(peer.host)
        if peer.host in self.down_since:
            self._heard.add(peer.host)
        elif peer.host in self._reported:
            self._reported[peer.host].clear()

    def explain(self, event: SessionClosed) -> SessionClosed:
        """Attribute the loss of a member's session to its link, unless it has a more specific cause."""
        if self._me not in self.members or event.cause not in ("", "ssh-down"):
            return event
        own, owner = self.own_link_to_broker, self._owner()
        if own and own.state != "up" and (event.cause or own.state != "off"):
            outage = _outage_of(own)
        elif event.cause and not own:
            outage = _opened_by(owner, "is down")
        else:
            text = f"the broker does not answer through the ssh link to {owner}"
            return SessionClosed(event.epoch, text, "ssh-silent", f"if this lasts, run `fleettrio doctor` on {owner}")
        return SessionClosed(event.epoch, outage.text, "ssh-down", outage.advice)

    # --- sending

    def crosses(self, host: HostId) -> bool:
        """Return whether a message between this host and `host` passes through a link."""
        return (self._me in self.members or host in self.members) and self._roster.needs_broker(host)

    def lifetime_ms(self, host: HostId) -> int:
        """Return the default lifetime of a task for a push agent on `host`."""
        return longest_lifetime_ms(Kind.SEND) if self.crosses(host) else default_lifetime_ms(Kind.SEND)

    def with_defaults(self, event: SendRequested, hosts: Iterable[HostId]) -> SendRequested:
        """Apply rule 2 to a send to agents on `hosts`. One that is to be delivered `now` keeps its short lifetime."""
        host = next(filter(self.crosses, hosts), None)
        if host is None or event.live:
            return event
        expires_in_ms = event.expires_in_ms or (None if event.when == "now" else self.lifetime_ms(host))
        return msgspec.structs.replace(event, queue=event.queue is not False, expires_in_ms=expires_in_ms)

    def failure(self, call: int, host: HostId, now: Now) -> Fail | None:
        """Return the error for a request that needs `host` now, if a link is the reason that it cannot be reached."""
        if not self.members or not self._roster.needs_broker(host):
            return None
        if self.is_broker_cut_off:
            text = f"cannot reach {host}: {self._broker.detail}"
            return Fail(call, NO_BROKER, "broker-unreachable", text, self._broker.close_fix)
        is_known = host in self.links or not self._broker.is_settling(now)
        if is_known and (outage := self.outage(host, now.wall)):
            return Fail(call, NO_BROKER, "host-silent", f"cannot reach {host}: {outage.text}", outage.advice)
        return None

    # --- queries

    @property
    def own_link_to_broker(self) -> SshLink | None:
        """The link through which this host reaches the broker, if it opens that itself."""
        return next(iter(self.links.values()), None) if self._me in self.members else None

    @property
    def is_broker_cut_off(self) -> bool:
        """Whether this host has no session, and only the link or the broker's host can be the cause."""
        return not self._broker.is_open and self._broker.close_cause in ("ssh-down", "ssh-silent")

    def outage(self, host: HostId, wall: WallMs) -> LinkOutage | None:
        """Return the outage of the link that leads to `host`, if there is one."""
        is_offline, peer = self._roster.is_offline(host, wall), self._roster.peers.get(host)
        if link := self.links.get(host):
            return _outage_of(link) if link.state != "up" and (is_offline or host not in self._heard) else None
        if not is_offline or not self.crosses(host) or self._roster.is_cut_off(host):
            return None
        if not self._broker.is_open:
            is_link_down = self._broker.close_cause == "ssh-down"
            return LinkOutage(self._broker.detail, self._broker.close_fix) if is_link_down else None
        if host not in self.members or peer is None or peer.has_left or peer.we_refuse:
            return None
        if self._is_owner:
            return _opened_by(host, "seems to be down")
        owner = self._owner()
        return LinkOutage(f"the ssh link between {owner} and {host} seems to be down", f"run `fleettrio` on {owner}")

    def is_quiet(self, host: HostId) -> bool:
        """Return whether the absence of `host` is no news: it is another host's to report, intended, or reported."""
        link = self.links.get(host) or (None if self._broker.is_open else self.own_link_to_broker)
        if link is None:
            return host in self.members or (self._me in self.members and not self._broker.is_open)
        return link.state == "off" or bool(self._reported[link.host])

    def _owner(self) -> str:
        own, peers = self.own_link_to_broker, self._roster.peers.values()
        return own.host if own else next((peer.host for peer in peers if _OWNER in peer.kinds), "the broker's host")


def _outage_of(link: SshLink) -> LinkOutage:
    return LinkOutage(link_text(link.host, link.state), link_advice(link.ssh, link.state))


def _opened_by(host: str, state: str) -> LinkOutage:
    advice = f"wait until {host} is awake and online, or run `fleettrio doctor` there"
    return LinkOutage(f"the ssh link, which {host} opens, {state}", advice)
