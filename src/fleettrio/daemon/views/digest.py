"""Notes for an agent: a summary at the start of its session, and reports of its failed messages."""

import secrets
from collections import Counter
from collections.abc import Sequence

from fleettrio.client.tracker import losers
from fleettrio.core.control.claims import CLAIMED_BY
from fleettrio.core.model.obstacle import UNAVAILABLE
from fleettrio.core.model.rows import AUTO, CALL, Entity, PeerEntity, SentRow
from fleettrio.core.notify.failures import MAX_PER_SENDER, FailuresReported
from fleettrio.daemon.agents.framing import interface_of
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.views.messages import sent_view
from fleettrio.daemon.views.outages import outage_cause, unavailable_view
from fleettrio.daemon.views.status_text import sent_status_text
from fleettrio.daemon.views.times import ago
from fleettrio.errors import for_agent
from fleettrio.ids import Gid, HostId, WallMs, short_id
from fleettrio.transports.text.digest import DigestInfo, digest, failures
from fleettrio.transports.text.sanitise import one_line
from fleettrio.transports.tools import SHELL, Interface
from fleettrio.wire.kinds import Kind

_ABSENT = ("away", "stopping", "gone", "starting")
_MAX_LINE = 200
_MAYBE_MORE = "earlier requests may have ended too; pass their ids to fleet_poll in `re`"


class Digests:
    """Builds session summaries and failure reports. Each failure is reported once."""

    def __init__(self, executor: Executor) -> None:
        self._executor = executor
        self._gateway = executor.gateway

    async def digest_of(self, gid: Gid) -> str:
        """Return the framed summary for the start of an agent's session, and mark its failures as reported.

        The text has at most 1,500 characters, and is empty if `gid` is not a local agent. Raises `StoreError`. If
        cancelled, no failure is marked as reported.
        """
        entity = self._gateway.roster.entities.get(gid)
        if entity is None:
            return ""
        now = self._executor.clock.now().wall
        address, host = self._gateway.roster.address, self._gateway.settings.me.host
        open_rows = await self._executor.store.unanswered(gid, now)
        interface = interface_of(gid, self._executor)
        facts = DigestInfo(
            interface=interface,
            address=address(gid, host),
            takes=entity.takes,
            is_model=entity.is_model,
            replies_automatically=self._gateway.spawns.reply_mode(gid) == AUTO,
            failed=await self.take_failures(gid, interface),
            peers=self._other_agents(gid),
            waiting=waiting_by_sender(self._executor, gid),
            unanswered=[
                (short_id(row.msg_id), address(row.sender, row.from_host), f"{ago(row.ts, now)} old")
                for row in open_rows
            ],
            nonce=secrets.token_hex(4),
            in_run=bool(self._gateway.delegations.permit_of(gid)),
        )
        return digest(facts)

    async def take_failures(self, gid: Gid, interface: Interface = SHELL) -> list[str]:
        """Return one sanitised line per unreported failed message of `gid`, and mark them as reported."""
        lost = {row.key for row in self._gateway.unreported_failures(gid) if await self._lost_to_a_copy(row)}
        rows = self._gateway.unreported_failures(gid)  # more may have failed during the store read
        if rows:
            await self._executor.handle(FailuresReported(gid))
        return self._lines([row for row in rows if row.key not in lost], interface)

    async def has_failures(self, gid: Gid) -> bool:
        """Return whether `take_failures` would return a line."""
        for row in self._gateway.unreported_failures(gid):
            if not await self._lost_to_a_copy(row):
                return True
        return False

    def endings(self, gid: Gid) -> list[SentRow]:
        """Return the delivered requests of `gid` that get no answer, and have not been reported."""
        return self._gateway.components.failures.unreported(gid, endings=True)

    async def take_endings(self, gid: Gid, interface: Interface) -> list[str]:
        """Return one sanitised line for each of the `endings`, and mark them as reported."""
        if rows := self.endings(gid):
            await self._executor.handle(FailuresReported(gid, endings=True))
        lines = self._lines(rows, interface)
        return [*lines, interface.qualify(_MAYBE_MORE)] if len(rows) >= MAX_PER_SENDER else lines

    async def framed_failures(self, gid: Gid) -> str:
        """Return the result of `take_failures` framed as hook output, or an empty string if nothing failed."""
        interface = interface_of(gid, self._executor)
        lines = await self.take_failures(gid, interface)
        return failures(lines, secrets.token_hex(4), interface) if lines else ""

    # --- helpers

    async def _lost_to_a_copy(self, row: SentRow) -> bool:
        """Return whether a message was refused only because another recipient of the same send won its claim."""
        if row.reason != CLAIMED_BY:
            return False
        _, sent = await self._executor.store.by_trace(row.trace_id)
        now = self._executor.clock.now().wall
        copies = [self._gateway.outbox.latest(each) for each in sent if (each.sender, each.ts) == (row.sender, row.ts)]
        return row.msg_id in losers(sent_view(each, self._gateway, now) for each in copies)

    def _lines(self, rows: Sequence[SentRow], interface: Interface) -> list[str]:
        now = self._executor.clock.now().wall
        lines = []
        for row in rows:
            recipient = self._gateway.leads.correspondent(row)
            sentence = sent_status_text(row, recipient, self._gateway, now, tools=interface.tools)
            if row.sender != self._gateway.settings.me.human:
                sentence = for_agent(sentence)
            if interface.tools:
                sentence = interface.qualify(sentence)
            what = f"(spawn on {row.to_host})" if row.kind == Kind.SPAWN else f"to {recipient}"
            lines.append(one_line(f"{short_id(row.msg_id)} {what}: {sentence}", _MAX_LINE))
        return lines

    def _other_agents(self, gid: Gid) -> list[tuple[str, str]]:
        """Return the address and status of each other running agent, local agents first."""
        roster, now = self._gateway.roster, self._executor.clock.now().wall
        local: list[Entity] = [
            e for e in roster.entities.values() if e.gid not in (gid, self._gateway.settings.me.human)
        ]
        remote: list[PeerEntity] = [
            e for e in roster.remote_entities.values() if e.host in roster.bridged or not roster.is_offline(e.host, now)
        ]
        agents: list[Entity | PeerEntity] = [*local, *remote]
        return [(roster.address(e.gid, HostId("")), self._state(e, now)) for e in agents if e.status not in _ABSENT]

    def _state(self, agent: Entity | PeerEntity, now: WallMs) -> str:
        if outage := unavailable_view(agent, self._gateway, now):
            return f"{UNAVAILABLE} ({outage_cause(outage, now)})"
        return agent.listed_status if isinstance(agent, Entity) else agent.status


def waiting_by_sender(executor: Executor, gid: Gid) -> list[tuple[str, int]]:
    """Count the queued messages of `gid` by sender address, highest count first, omitting those that lack files."""
    gateway = executor.gateway
    lacks_files = gateway.files.receiver.hold_reason
    waiting = [row for row in gateway.ledger.queue(gid) if row.when != CALL and not lacks_files(row)]
    return Counter(gateway.leads.correspondent(row) for row in waiting).most_common()
