"""Follow each sent request from its delivery until it is answered, or until no reply can come.

A reply, or the receipt that announces none, can be lost, and so can the store or the agent that owes it. This host
therefore asks the recipient's host again, which resends the reply (`core.outbound.resend`) or says why none will come.

Rules:
1. A host is asked `FIRST_S` after a change: either host has started or connected, the fleet file is new, an agent that
   owes a reply is gone, or an inbox here has become full. The delay lets the replies at the broker arrive first.
2. The interval then grows to `FOLLOW_S`, at which the host is asked for as long as it owes a reply. That covers the
   losses which cause no event here.
3. A host is also asked after one of its replies or receipts was refused. Anyone can cause that, so it is rate-limited.
4. A request to a local agent needs no query: it ends if that agent was removed or the store was restored.
"""

import math
from collections.abc import Sequence

from fleettrio.core.fleet.roster import Roster
from fleettrio.core.inbound.inbox import Inbox
from fleettrio.core.model.actions import Action
from fleettrio.core.model.handlers import TimerHandlers
from fleettrio.core.model.rows import InboxRow, SentRow
from fleettrio.core.model.timers import HostRetries, Timers
from fleettrio.core.receipts.reconcile import REFUSED_DELAY_S, Reconciler
from fleettrio.core.state.clock_guard import LEDGER_LOST
from fleettrio.core.state.ledger import FULL_TIMER
from fleettrio.core.state.loader import RowLoader
from fleettrio.core.state.open_requests import FOLLOW_MS, awaits_reply
from fleettrio.core.state.outbox import FOLLOW_S, FOLLOW_TIMER, Outbox
from fleettrio.ids import Gid, HostId, Now, Seconds

FIRST_S = 2.0
BACKOFF = 5
_REFUSED_TIMER = "follow-refused"


class Follower:
    """Decides when to ask about the requests in `Outbox.requests`."""

    def __init__(
        self,
        me: HostId,
        roster: Roster,
        inbox: Inbox,
        outbox: Outbox,
        loader: RowLoader,
        timers: Timers,
        retries: HostRetries,
        reconciler: Reconciler,
    ) -> None:
        self._me = me
        self._roster = roster
        self._inbox = inbox
        self._outbox = outbox
        self._requests = outbox.requests
        self._loader = loader
        self._timers = timers
        self._reconciler = reconciler
        self._delays: dict[HostId, float] = {}
        """The latest interval of each host that has changed recently."""
        self._missing: dict[HostId, set[Gid]] = {}
        self._refusal_query_at: dict[HostId, float] = {}
        retries.on_return(self.host_changed)
        self.timer_handlers: TimerHandlers = {
            FOLLOW_TIMER: lambda name, now: self._on_due(HostId(name[0]), now),
            _REFUSED_TIMER: lambda name, now: self._ask(HostId(name[0]), now),
            FULL_TIMER: lambda _, now: self.all_changed(now),
        }

    # --- triggers

    def all_changed(self, now: Now) -> list[Action]:
        """Ask every host that owes a reply, after a change on this one."""
        for host in self._owing_hosts():
            self._ask_soon(host, now)
        return []

    def host_changed(self, host: HostId, now: Now) -> None:
        if host in self._owing_hosts():
            self._ask_soon(host, now)

    def check_recipients(self, host: HostId, now: Now) -> None:
        """Ask another host if an agent that owes a reply has left its roster."""
        if recipients := self._requests.recipients(host):
            missing = {gid for gid in recipients if not self._roster.knows(gid)}
            if missing - self._missing.get(host, set()):
                self._ask_soon(host, now)
            self._missing[host] = missing

    def agent_removed(self, gid: Gid, now: Now) -> None:
        if gid in self._requests.recipients(self._me):
            self._ask_soon(self._me, now)

    def refused(self, host: HostId, now: Now) -> None:
        """Ask the host that a refused reply or receipt claims to be from. A broker login must not fill a spool."""
        last = self._refusal_query_at.get(host, -math.inf)
        if last <= now.mono and self._roster.is_fleet_host(host) and self._roster.needs_broker(host):
            at = self._refusal_query_at[host] = max(now.mono + FIRST_S, last + REFUSED_DELAY_S)
            self._timers.set((_REFUSED_TIMER, host), Seconds(at))

    def _owing_hosts(self) -> list[HostId]:
        """Include the hosts of open messages, which may turn out to have been answered."""
        awaiting_receipt = (row.to_host for row in self._outbox.rows.values() if row.wants_reply and row.to_host)
        return [*dict.fromkeys((*self._requests.hosts(), *awaiting_receipt))]

    def _ask_soon(self, host: HostId, now: Now) -> None:
        self._delays[host] = FIRST_S
        self._timers.set_if_earlier((FOLLOW_TIMER, host), Seconds(now.mono + FIRST_S))

    # --- asking

    def _on_due(self, host: HostId, now: Now) -> list[Action]:
        delay_s = min(BACKOFF * self._delays.pop(host, FOLLOW_S), FOLLOW_S)
        if delay_s < FOLLOW_S:
            self._delays[host] = delay_s
        if self._requests.prune(host) or delay_s < FOLLOW_S:
            self._timers.set((FOLLOW_TIMER, host), Seconds(now.mono + delay_s))
        else:
            self._missing.pop(host, None)
        return self._ask(host, now)

    def _ask(self, host: HostId, now: Now) -> list[Action]:
        is_offline = self._roster.needs_broker(host) and self._roster.is_offline(host, now.wall)
        keys = [] if is_offline and not self._roster.is_cut_off(host) else self._requests.keys(host)

        def then(_: Sequence[InboxRow | None], sent: Sequence[SentRow | None], now: Now) -> list[Action]:
            rows = []
            for key, row in zip(keys, sent, strict=True):
                if row is None or not self._is_followed(row, now):
                    self._requests.discard(host, key)
                elif key not in self._inbox.ledger.queue(row.sender).replies:  # a held reply has not answered it yet
                    rows.append(row)
            if host == self._me:
                return [action for row in rows for action in self._check_local(row, now)]
            if self._roster.is_cut_off(host):
                return self._outbox.end_replies(rows, now)
            return self._reconciler.query_replies(host, rows, now)

        return self._loader.look_up((), keys, then, now)

    def _is_followed(self, row: SentRow, now: Now) -> bool:
        return awaits_reply(row) and row.sender in self._roster.entities and now.wall < row.ts + FOLLOW_MS

    def _check_local(self, row: SentRow, now: Now) -> list[Action]:
        if row.key in self._inbox.rows:
            return []
        is_marked = row.reason == LEDGER_LOST  # by a restore, which a slow clock may date before the request
        reason = LEDGER_LOST if is_marked else self._inbox.intake.why_no_reply(row.gid, row.at)
        return self._outbox.end_request(row, reason, "", now) if reason else []
