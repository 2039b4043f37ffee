"""The message workload: sends, broadcasts, replies, retries and cancellations."""

import itertools
import random
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING

from fleettrio.core.model import requests as ask
from fleettrio.core.model.calls import Accepted, WaitResult
from fleettrio.core.model.rows import SentRow
from fleettrio.core.model.topology import inbox_name
from fleettrio.ids import Gid, MsgId, TraceId
from fleettrio.wire.gids import new_msg_id
from tests.sim.files.workload import Attachments
from tests.sim.history import Message, Party, is_warning, message_number
from tests.support.core.builders import TRACE

if TYPE_CHECKING:
    from tests.sim.host import Host
    from tests.sim.process import Process
    from tests.sim.world import World

LIFETIMES_S = (6, 15, 120, 300, 1_800)
REPLY_LIFETIME_S = 14 * 86_400
WHENS = ("idle", "idle", "turn")

_REQUESTS = itertools.count(1)


class Sender:
    """Generates messages from the operators and agents of all hosts."""

    def __init__(self, world: World, hosts: list[Host]) -> None:
        self._world = world
        self._hosts: dict[str, Host] = {host.name: host for host in hosts}
        self._parties = [party for host in hosts for party in host.parties]
        self._counter = 0
        self._retry_rng = random.Random(f"retries {world.seed}")
        self.cancel_chance = 0.12
        self.group = "all"
        """The group of the push agents that the hosts start with."""
        self.attachments = Attachments(world)

    async def send_random(self) -> None:
        """Send or broadcast a message from a random entity."""
        rng = self._world.rng
        sender = rng.choice(self._parties)
        process = self._hosts[sender.host].process
        if process is None:
            return
        if rng.random() < 0.12:
            await process.enter(lambda: self._broadcast(process, sender))
        else:
            await process.enter(lambda: self._send(process, sender))

    async def _send(self, process: Process, sender: Party) -> None:
        """Send to a random entity, usually on another host, and occasionally supersede an earlier message."""
        rng = self._world.rng
        is_remote = rng.random() < 0.85
        to = rng.choice([p for p in self._parties if (p.host != sender.host) is is_remote and p is not sender])
        lifetime_s = rng.choice(LIFETIMES_S)
        message = self.record(sender, to, "SEND", rng.choice(WHENS), lifetime_s)
        older = self._supersede_previous(message) if rng.random() < 0.08 else None
        await self._request(process, message, lifetime_s, older)

    async def send(
        self, sender: Party, to: Party, lifetime_s: int, when: str = "idle", padding: int = 0
    ) -> Message | None:
        """Send one message and return it, unless the sender's daemon is down."""
        if (process := self._hosts[sender.host].process) is None:
            return None
        message = self.record(sender, to, "SEND", when, lifetime_s)
        message.padding = padding
        await process.enter(lambda: self._request(process, message, lifetime_s, None))
        return message

    async def send_queued(self, sender: Party, to: Party, lifetime_s: int) -> None:
        """Send a message that waits for the link if necessary."""
        await self.send_with(sender, to, lifetime_s, "queue", to=(to.gid,), queue=True)

    async def send_scheduled(self, sender: Party, to: Party, lifetime_s: int) -> None:
        """Send a message after a delay."""
        await self.send_with(sender, to, lifetime_s, "after", is_scheduled=True, to=(to.gid,))

    async def send_task(
        self, sender: Party, members: list[Party], lifetime_s: int, *, is_scheduled: bool = False
    ) -> Message | None:
        """Send a task to a pool. The history follows it from member to member."""
        pool, to = Party(Gid(""), "pool", sender.host, is_push=True), tuple(party.gid for party in members)
        return await self.send_with(sender, pool, lifetime_s, "any", is_scheduled=is_scheduled, to=to, any=True)

    async def send_with(
        self, sender: Party, recipient: Party, lifetime_s: int, route: str, *, is_scheduled: bool = False, **fields
    ) -> Message | None:
        """Send a message with these fields of `SendRequested` and return it, unless the sender's daemon is down."""
        process = self._hosts[sender.host].process
        if process is None:
            return None

        async def callback(result: object) -> None:
            message.send_state = str(result.rows[0].state) if isinstance(result, Accepted) else "refused"
            message.send_reason = result.rows[0].reason if isinstance(result, Accepted) else result.reason
            message.ended_during_send = isinstance(result, Accepted) and result.rows[0].answer == "ended"
            if self._world.rng.random() < self.cancel_chance:
                self._later(message, self._cancel)

        message, call = self.record(sender, recipient, "SEND", "idle", lifetime_s), process.calls.new()
        message.route, message.is_scheduled, process.calls.callbacks[call] = route, is_scheduled, callback
        message.is_call, message.attempts = fields.get("is_call", False), fields.get("attempts", 1)
        if route == "any":
            hosts = {party.gid: party.host for party in self._parties}
            message.member_hosts = frozenset(hosts[gid] for gid in fields["to"] if gid in hosts)
            self._world.history.tasks[message.msg_id] = message
        elif is_scheduled:
            self._world.history.scheduled[message.msg_id] = message

        async def step() -> None:
            message.accepted_as = self._counter, next(_REQUESTS)
            request = ask.SendRequested(
                call=call,
                sender=sender.gid,
                body=message.body,
                files=self.attachments.attach(process, message),
                msg_ids=(message.msg_id,),
                trace_id=TraceId(TRACE),
                expires_in_ms=lifetime_s * 1000,
                **fields,
            )
            after_ms = self._world.rng.randint(500, 15_000) if is_scheduled else 0
            await process.executor.handle(ask.ScheduleRequested(call, request, after_ms) if after_ms else request)

        await process.enter(step)
        return message

    async def _request(self, process: Process, message: Message, lifetime_s: int, older: Message | None) -> None:
        call, message.is_call = self._new_call(process, [message]), message.number % 3 == 0
        message.accepted_as = self._counter, next(_REQUESTS)
        await process.executor.handle(
            ask.SendRequested(
                call=call,
                sender=message.sender.gid,
                to=(message.to.gid,),
                body=message.body,
                files=self.attachments.attach(process, message),
                msg_ids=(message.msg_id,),
                trace_id=TraceId(TRACE),
                when=message.when,
                expires_in_ms=lifetime_s * 1000,
                supersedes=older.msg_id if older else None,
                is_call=message.is_call,
            )
        )

    def _supersede_previous(self, message: Message) -> Message | None:
        same = [m for m in self._world.history.messages.values() if (m.sender, m.to) == (message.sender, message.to)]
        found = next((m for m in reversed(same) if m is not message and m.kind == "SEND"), None)
        if found is not None:
            found.was_superseded = True
        return found

    async def _broadcast(self, process: Process, sender: Party) -> None:
        """Broadcast to all push agents, several of which share a host."""
        members = [party for party in self._parties if party.is_push and party is not sender]
        lifetime_s = self._world.rng.choice(LIFETIMES_S)
        self._world.faults.fault_counts["two-members-on-one-host"] += 1
        messages = [self.record(sender, members[0], "BROADCAST", "idle", lifetime_s)]
        messages += [self.record(sender, to, "BROADCAST", "idle", lifetime_s, messages[0]) for to in members[1:]]
        for message in messages:
            message.is_unlisted = process.executor.gateway.roster.find(message.to.gid) is None
        await process.executor.handle(
            ask.BroadcastRequested(
                call=self._new_call(process, messages),
                sender=sender.gid,
                group=self.group,
                body=messages[0].body,
                msg_id=messages[0].msg_id,
                trace_id=TraceId(TRACE),
                expires_in_ms=lifetime_s * 1000,
            )
        )

    async def coordinate(self) -> None:
        """Send a coordination message between two random leads."""
        rng = self._world.leads_rng
        host, other = rng.sample(list(self._hosts.values()), 2)
        process = host.process
        if process is not None:
            await process.enter(lambda: self._send_to_lead(process, host, other))

    async def _send_to_lead(self, process: Process, host: Host, other: Host) -> None:
        assert other.coordinator is not None
        lifetime_s = self._world.leads_rng.choice(LIFETIMES_S)
        message = self.record(host.lead, other.lead, "COORD", "idle", lifetime_s)
        message.mailbox = other.coordinator.me.gid
        await process.executor.handle(
            ask.CoordRequested(
                call=self._new_call(process, [message]),
                sender=host.lead.gid,
                coord_id=other.coordinator.coord_id,
                body=message.body,
                msg_id=message.msg_id,
                trace_id=TraceId(TRACE),
                expires_in_ms=lifetime_s * 1000,
            )
        )

    async def reply(self, agent: Party, number: int) -> None:
        """Reply to an injected message at the end of the agent's turn."""
        process = self._hosts[agent.host].process
        original = self._world.history.find(number, agent)
        if process is None or original is None or original.kind == "COORD":
            return

        async def step() -> None:
            (row,) = await process.store.lookup_inbox([(original.msg_id, agent.gid)])
            if row is None:
                return
            message = self.record(agent, original.sender, "REPLY", "idle", REPLY_LIFETIME_S)
            call, msg_id = self._new_call(process, [message]), message.msg_id
            files = self.attachments.attach(process, message)
            await process.executor.handle(
                ask.ReplyRequested(
                    call=call, sender=agent.gid, original=row, body=message.body, msg_id=msg_id, files=files
                )
            )

        await process.enter(step)

    async def _wait_for_reply(self, process: Process, message: Message, row: SentRow) -> None:
        """Wait as `send --wait` does, which is another way for a reply to reach a client."""
        history, party, session = self._world.history, message.sender, f"waits-{message.number}"

        async def callback(result: object) -> None:
            if not (isinstance(result, WaitResult) and result.answers):
                return
            rows, stored = (
                await process.store.lookup_inbox(result.answers),
                await process.store.messages(result.answers),
            )
            process.step()
            for inbox_row, reply in zip(rows, stored, strict=True):
                text, store = reply.body.decode(), process.host.store_number
                if not is_warning(text):
                    history.messages[message_number(text), party.gid].route = "wait"
                history.record_pull(text, party, store, inbox_row.repeat, session, result.cursor)
                self._world.faults.fault_counts["awaited-reply"] += 1
            history.record_confirm(session, result.cursor)
            await process.executor.handle(ask.Confirmed(process.calls.new(), session, result.cursor))

        call = process.calls.new()
        process.calls.callbacks[call] = callback
        await process.executor.handle(ask.WaitRequested(call, session, party.gid, (row,), "answer", False))

    # --- retries and cancellations

    def retry_soon(self, message: Message) -> None:
        self._later(message, self._retry)

    def _maybe_follow_up(self, message: Message) -> None:
        """Possibly schedule a retry, if the send failed or its outcome is unknown, or else a cancellation."""
        rng = self._world.rng
        if message.send_state not in ("confirmed", "held", "injected", "drained") and rng.random() < 0.3:
            self._later(message, self._retry)
        elif message.kind != "COORD" and rng.random() < self.cancel_chance:
            self._later(message, self._cancel)

    def _later(self, message: Message, callback: Callable[[Process, Message, SentRow], Awaitable[None]]) -> None:
        async def step() -> None:
            process = self._hosts[message.sender.host].process
            if process is not None:
                await process.enter(lambda: self._with_row(process, message, callback))

        self._world.after(self._world.rng.uniform(0.1, 12.0), step)

    async def _with_row(
        self, process: Process, message: Message, callback: Callable[[Process, Message, SentRow], Awaitable[None]]
    ) -> None:
        if message.route == "any":
            row = next(iter((await process.store.find(message.msg_id))[1]), None)
        else:
            row = await process.store.sent(message.msg_id, message.row_gid)
        if row is not None:
            await callback(process, message, row)

    async def _retry(self, process: Process, message: Message, row: SentRow) -> None:
        self._world.history.record_retry(message)
        if message.kind == "BROADCAST":
            _, rows = await process.store.find(message.msg_id)
            await process.executor.handle(ask.BroadcastRetryRequested(process.calls.new(), tuple(rows), message.body))
        else:
            await process.executor.handle(ask.RetryRequested(process.calls.new(), row, message.body))

    def _retry_once_connected(self, message: Message, tries: int = 40) -> None:
        """Retry as soon as the host has a broker, as a program does. Often the recipient's queue is full just then."""
        host, queue = self._hosts[message.sender.host], inbox_name(message.to.host, message.to.gid)

        async def retry(process: Process, message: Message, row: SentRow) -> None:
            is_reachable = queue in host.broker.queues and not self._world.faults.is_healed
            if is_reachable and row.state == "outcome-unknown" and self._retry_rng.random() < 0.6:
                self._world.faults.fault_counts["failed-retry"] += 1
                host.broker.fill_queue(queue, 0.1)
            await self._retry(process, message, row)

        async def step() -> None:
            process = host.process
            if process is not None and process.executor.gateway.link.is_open:
                await process.enter(lambda: self._with_row(process, message, retry))
            elif tries:
                self._retry_once_connected(message, tries - 1)

        self._world.after(0.25, step)

    async def _cancel(self, process: Process, message: Message, row: SentRow) -> None:
        message.was_cancelled = True
        await process.executor.handle(ask.CancelRequested(process.calls.new(), row))

    # --- helpers

    def record(
        self, sender: Party, to: Party, kind: str, when: str, lifetime_s: float, like: Message | None = None
    ) -> Message:
        """Record a send under a new number, or under that of `like` for further members of a broadcast."""
        if like is None:
            self._counter += 1
        message = Message(
            number=self._counter,
            msg_id=like.msg_id if like else self._new_id(self._hosts[sender.host]),
            sender=sender,
            to=to,
            kind=kind,
            when=when,
            sent_at=self._world.now,
            expires_at=self._world.now + lifetime_s,
            store=self._hosts[sender.host].store_number,
        )
        self._world.history.record_send(message)
        return message

    def _new_call(self, process: Process, messages: list[Message]) -> int:
        async def callback(result: object) -> None:
            states = {row.gid: str(row.state) for row in result.rows} if isinstance(result, Accepted) else {}
            for message in messages:
                message.send_state = states.get(message.row_gid, "refused")
                message.ended_during_send = bool(states) and all(row.answer == "ended" for row in result.rows)
                if message.kind in ("SEND", "COORD"):
                    self._maybe_follow_up(message)
                is_waiting = self._world.has_files and message.kind == "SEND" and not message.sender.is_push
                if is_waiting and message.send_state == "confirmed":
                    await self._wait_for_reply(process, message, result.rows[0])
                if message.kind == "COORD" and message.send_state != "refused":
                    self._world.faults.fault_counts["lead-to-lead"] += 1
            in_doubt = [m for m in messages if m.send_state in ("outcome-unknown", "failed") and m.kind != "COORD"]
            if in_doubt and self._retry_rng.random() < (0.9 if in_doubt[0].send_state != "failed" else 0.2):
                self._retry_once_connected(in_doubt[0])

        call = process.calls.new()
        process.calls.callbacks[call] = callback
        return call

    def _new_id(self, host: Host) -> MsgId:
        return new_msg_id(host.clock.now().wall, self._counter.to_bytes(10, "big"))
