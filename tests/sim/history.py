"""The user-visible record of a run: sends, statuses, injections, pulls and confirmations.

This is the checker's only input. Messages are identified by a number in their body, because agents and clients see only
the body.
"""

import dataclasses
import hashlib
import math
from typing import TYPE_CHECKING

from fleettrio.core.model.rows import InboxRow, SentRow
from fleettrio.ids import Gid, MsgId
from fleettrio.wire.bodies import SteerBody
from fleettrio.wire.envelope import decode_envelope
from fleettrio.wire.files import Content
from fleettrio.wire.kinds import FILE_KINDS, MESSAGE_KINDS, RECEIPT_KINDS
from tests.sim.tiers import SCRIPTED_LIMITS, Tier

if TYPE_CHECKING:
    from tests.sim.world import World


CLONE_STORE = 100
"""The `Host.store_number` of a cloned host."""
REVOKED = "revoked host"
"""The exemption of a message that may be refused or get no outcome. What its sender is told must still be true."""
FORGED = b"#0 nobody sent this"
TRANSFER_S = 180.0
"""Long enough to repair and finish every file transfer once faults have stopped."""


@dataclasses.dataclass(frozen=True, slots=True)
class Party:
    """An entity that sends or receives messages."""

    gid: Gid
    name: str
    host: str
    is_push: bool

    @property
    def address(self) -> str:
        return f"{self.name}@{self.host}"


@dataclasses.dataclass(slots=True)
class Message:
    """A requested send to one recipient. A broadcast has one per member, all with the same number."""

    number: int
    msg_id: MsgId
    sender: Party
    to: Party
    kind: str
    when: str
    sent_at: float
    expires_at: float
    store: int = 1
    """The `Host.store_number` of its sender."""
    send_state: str = ""
    """The state that the send call returned, or empty if it never returned. A scheduled send gets it when it is due."""
    send_reason: str = ""
    """The reason for `send_state`. Only `Sender.send_with` records it."""
    ended_during_send: bool = False
    """Whether the result of the send call already said that no answer will come."""
    is_unlisted: bool = False
    """Whether this member of a broadcast was missing from its sender's roster, so that it may never be tracked."""
    mailbox: Gid | None = None
    """The gid that the sender's host uses for the recipient, if that is another lead or the send is not yet due."""
    was_cancelled: bool = False
    retries: list[tuple[float, int]] = dataclasses.field(default_factory=list)
    """The time of each retry, and how many statuses had been recorded before it."""
    was_resent: bool = False
    """Whether it is a reply that its host sent again while its outcome was unknown."""
    was_superseded: bool = False
    route: str = ""
    """`queue`, `any`, `after` or `fresh` if the send had that option, or `wait` for a reply that a call waited for.

    Order is checked within each route. A `late` send follows the faults, and may overtake a call that they have frozen.
    """
    is_scheduled: bool = False
    is_call: bool = False
    accepted_as: tuple[int, int] | None = None
    """Its place in the order of acceptance, if that can differ from `number`: a frozen daemon reorders calls."""
    attempts: int = 1
    member_hosts: frozenset[str] = frozenset()
    """For a pool task, the hosts of the pool's members."""
    files: dict[Content, bytes] = dataclasses.field(default_factory=dict)
    """The attached files."""
    padding: int = 0
    """The number of bytes that are added to its body."""

    @property
    def key(self) -> tuple[int, Gid]:
        return self.number, self.to.gid

    @property
    def hosts(self) -> set[str]:
        return {self.sender.host, self.to.host}

    @property
    def row_gid(self) -> Gid:
        """The recipient's gid in the sender's outbox."""
        return self.mailbox or self.to.gid

    @property
    def name(self) -> str:
        return f"#{self.number} ({self.kind} of {self.sender.address} to {self.to.address})"

    @property
    def body(self) -> bytes:
        return f"#{self.number} {self.kind} of {self.sender.address}".encode() + b"." * self.padding


@dataclasses.dataclass(slots=True)
class Question:
    """A question and its answers."""

    number: int
    msg_id: MsgId
    asker: Party
    to: Party
    session: str
    """The session of the asker's calls."""
    answers_sent: list[str] = dataclasses.field(default_factory=list)
    answers_received: list[str] = dataclasses.field(default_factory=list)
    """The answers returned by the asker's long poll."""

    @property
    def body(self) -> bytes:
        return f"?{self.number} of {self.asker.address}".encode()


@dataclasses.dataclass(frozen=True, slots=True)
class Status:
    """A message status, visible to the sender from time `at`."""

    at: float
    msg_id: MsgId
    gid: Gid
    state: str
    reason: str
    source: str
    is_answered: bool
    changed_at: float
    """When the state changed, according to the source of the status."""
    position: int
    """The index in `History.statuses`."""
    is_ended: bool = False
    """Whether the sender is told to expect no reply."""
    detail: str = ""
    re: MsgId | None = None


@dataclasses.dataclass(slots=True, eq=False)
class Arrival:
    """A message in its recipient's inbox."""

    at: float
    row: InboxRow
    text: str
    lost_at: float = math.inf
    """When it left the inbox without a confirmed delivery."""
    loss: str = ""
    """The state in which it did so."""
    taken_at: list[float] = dataclasses.field(default_factory=list)
    """When its host decided to write or offer it. A write of which nothing arrives is tried again."""
    received_at: float = math.inf
    """When it may first have reached its recipient."""
    ended_at: float = math.inf
    reason: str = ""
    """When and why its host decided that it gets no answer."""


@dataclasses.dataclass(frozen=True, slots=True)
class Injection:
    """A complete or partial injection of a message into an agent."""

    at: float
    number: int
    agent: Party
    store: int
    """The `Host.store_number` of the process that injected it."""
    is_polled: bool
    """Whether the agent polled for it, in which case the host waits one lease period for confirmation."""


@dataclasses.dataclass(frozen=True, slots=True)
class PulledMessage:
    """A delivery to a pull client."""

    at: float
    number: int
    client: Party
    store: int
    is_repeat: bool
    session: str
    cursor: int


class History:
    """Everything observed in one run, and the conditions that exempt the run from some checks."""

    def __init__(self, world: World) -> None:  # noqa: PLR0915  (half of them describe the attributes)
        self._world = world
        self.messages: dict[tuple[int, Gid], Message] = {}
        self.scheduled: dict[MsgId, Message] = {}
        """The scheduled sends to one recipient. Their rows are addressed to the gateway until they are sent."""
        self.tasks: dict[MsgId, Message] = {}
        """The pool tasks. Each is in `messages` under the recipient that its latest status names."""
        self.exempt: dict[tuple[int, Gid], str] = {}
        """The messages whose senders may not learn the outcome, and why. Their deliveries are still checked."""
        self.statuses: list[Status] = []
        self.hand_outs: dict[tuple[MsgId, Gid], set[bytes]] = {}
        """The leaves with which each pool task was sent to each member."""
        self.arrivals: dict[tuple[MsgId, Gid], Arrival] = {}
        self.copies: list[Arrival] = []
        """All arrivals, including those of a pool task that has since returned to the same member."""
        self.questions: dict[int, Question] = {}
        self.lost_questions: set[int] = set()
        """The numbers of the questions whose askers' stores were replaced."""
        self.interrupts: dict[tuple[Gid, str], float] = {}
        """When each party first asked to interrupt a task or, without naming one, an agent."""
        self.injections: list[Injection] = []
        self.pulls: list[PulledMessage] = []
        self.fetched: set[int] = set()
        """The numbers of the tasks that a worker has fetched and not returned. `pulls` has only those it started."""
        self.confirmed: set[tuple[int, Gid]] = set()
        """The messages that clients have confirmed."""
        self.dropped: set[int] = set()
        """The numbers of messages of which the broker confirmed a copy and then dropped it."""
        self.removed: set[Gid] = set()
        """The agents that were stopped, failed to start, or were lost with their machine."""
        self.has_lost_control = False
        """Whether the broker dropped a control message, such as a receipt, a QUERY or a heartbeat."""
        self.has_lost_reply = False
        """Whether the broker dropped a reply."""
        self.presence_violations: list[str] = []
        """Hosts shown as online because of replayed heartbeats, and clones that went undetected."""
        self._fault_ends: dict[tuple[str, object], float] = {}
        """When each kind of fault last affected a host, a pair of hosts, a party's gid or a message's id."""
        self.has_missing_key = False
        """Whether a host retired or lacked a key for which messages may have been sealed."""
        self.explained_refusals: dict[tuple[int, Gid], tuple[str, ...]] = {}
        """For each message, the refusals that a change of its sender's key explains. All other checks apply."""
        self.has_large_skew = False
        """Whether clock skew may have made hosts reject each other's messages, including receipts."""
        self.spoiled: set[tuple[str, Content, str]] = set()
        """The files that their senders lost or damaged: the host, the file, and the failure that this may cause."""
        self.lacked_space: set[str] = set()
        """The hosts that had a full disk or a small quota."""
        self.revoked_at: dict[str, float] = {}
        """When each host was first revoked."""
        self.file_violations: list[str] = []
        self.healed_at = 0.0
        self.settled_at = 0.0
        """The time by which senders should know every outcome. The run then skips past all deadlines."""
        self._hash = hashlib.sha256()

    @property
    def has_files(self) -> bool:
        return self._world.has_files

    @property
    def tier(self) -> Tier:
        return self._world.tier

    @property
    def cut_off(self) -> set[str]:
        """The hosts that were ever revoked."""
        return set(self.revoked_at)

    def record_fault(self, kind: str, subject: object, *, is_over: bool = True) -> None:
        self._fault_ends[kind, subject] = self._world.now if is_over else math.inf

    def had_fault(self, kind: str, *subjects: object, since: float = 0.0) -> bool:
        """Return whether such a fault affected any of the subjects at that time or later."""
        return any(self._fault_ends.get((kind, subject), -math.inf) >= since for subject in subjects)

    def breaks_an_assumption(self, message: Message) -> bool:
        """Return whether a clone, a large clock error or a replaced store may have made an outcome false."""
        has_limit = any(self._world.faults.fault_counts[kind] for kind in SCRIPTED_LIMITS)
        return has_limit or bool(self._world.clones) or self.had_fault("lost store", *message.hosts)

    def record_revocations(self, hosts: set[str]) -> None:
        self.revoked_at = dict.fromkeys(hosts, self._world.now) | self.revoked_at

    def exempt_revoked(self) -> None:
        """Exempt the messages whose sender or recipient was revoked before they were reported as delivered."""
        last = {(status.msg_id, status.gid): status for status in self.statuses}
        for key, message in self.messages.items():
            at = min(self.revoked_at.get(party.host, math.inf) for party in (message.sender, message.to))
            status = last.get((message.msg_id, message.row_gid))
            if at < math.inf and not (status and status.at < at and status.state in ("injected", "drained")):
                self.exempt.setdefault(key, REVOKED)

    def note(self, *fields: object) -> None:
        """Add an entry to the digest. Identical runs have identical digests."""
        self._hash.update(repr((round(self._world.now, 6), *fields)).encode())

    @property
    def digest(self) -> str:
        return self._hash.hexdigest()

    def record_drop(self, header: bytes | None) -> None:
        """Record that the broker confirmed a message and then lost it. A fleet file has no header."""
        envelope = decode_envelope(header) if header else None
        if envelope and envelope.kind in MESSAGE_KINDS:
            self.dropped |= {one.number for one in self.messages.values() if one.msg_id == envelope.msg_id}
            self.has_lost_reply |= envelope.kind == "REPLY"
        elif not (envelope and envelope.kind in FILE_KINDS):
            self.has_lost_control = True
        if envelope and envelope.kind in RECEIPT_KINDS:
            self.record_fault("lost receipt", (envelope.host, envelope.to))
        elif envelope and envelope.kind == "REPLY":
            self.record_fault("lost reply", envelope.re)

    def record_send(self, message: Message) -> None:
        self.messages[message.key] = message
        self.note("asked", message.name, message.when)

    def find(self, number: int, party: Party) -> Message | None:
        """Return the message that `party` has received, even if it is a task that has since gone to another member."""
        tasks = (task for task in self.tasks.values() if task.number == number)
        return self.messages.get((number, party.gid)) or next(tasks, None)

    def delivery_times(self, message: Message) -> list[float]:
        injected = [one.at for one in self.injections if (one.number, one.agent.gid) == message.key]
        return injected + [one.at for one in self.pulls if (one.number, one.client.gid) == message.key]

    def was_delivered(self, message: Message) -> bool:
        return bool(self.delivery_times(message))

    def ended_at(self, message: Message) -> float:
        """Return the time of the first delivery, or else of the last status."""
        times = (
            one.at for one in reversed(self.statuses) if (one.msg_id, one.gid) == (message.msg_id, message.row_gid)
        )
        return min(self.delivery_times(message), default=next(times, message.sent_at))

    def record_retry(self, message: Message) -> None:
        """Record a retry, which for a broadcast concerns every member."""
        for each in self.messages.values():
            if each.number == message.number:
                each.retries.append((self._world.now, len(self.statuses)))

    def _record_resend(self, reply: SentRow) -> None:
        """Record that a host resends a reply. That is a retry if the reply has failed."""
        earlier = (one for one in reversed(self.statuses) if (one.msg_id, one.gid) == reply.key)
        if (last := next(earlier, None)) and last.state in ("failed", "outcome-unknown"):
            for message in (one for one in self.messages.values() if one.msg_id == reply.msg_id):
                if last.state == "failed":
                    self.record_retry(message)
                else:
                    message.was_resent = True

    def record_status(self, row: SentRow) -> None:
        is_answered, changed_at = row.answered_by is not None, self._world.seconds(row.at)
        fields = str(row.state), row.reason, row.said_by, is_answered, changed_at, len(self.statuses)
        status = Status(self._world.now, row.msg_id, row.gid, *fields, row.answer == "ended", row.detail, row.re)
        if row.kind == "REPLY" and row.state in ("accepted", "queued"):
            self._record_resend(row)
        self.statuses.append(status)
        if row.pool and not row.is_unassigned:
            self.hand_outs.setdefault(row.key, set()).add(row.leaf)
        if (task := self.tasks.get(row.msg_id)) and task.to.gid != row.gid:
            self.move_task(task, row.gid)
        if row.msg_id in self.scheduled:
            self.scheduled[row.msg_id].mailbox = row.gid
        for message in self.messages.values() if status.state not in ("accepted", "written") else ():
            if message.send_state == "scheduled" and message.msg_id == row.msg_id:
                message.send_state = status.state
        self.note("told", status.state, status.reason, status.source)

    def record_interrupt(self, body: SteerBody) -> None:
        self.interrupts.setdefault((body.by, body.task or body.agent), self._world.now)

    def record_arrival(self, row: InboxRow, body: bytes) -> None:
        self.arrivals[row.key] = Arrival(self._world.now, row, body.decode(errors="replace"))
        self.copies.append(self.arrivals[row.key])

    def record_departure(self, row: InboxRow, before: InboxRow | None) -> None:
        """Record what becomes of a message at its recipient."""
        if (arrival := self.arrivals.get(row.key)) is None:
            return
        if not (arrival.loss or row.state.is_open or row.state in ("injected", "drained")):
            arrival.lost_at, arrival.loss = self._world.now, str(row.state)
        if row.state in ("injecting", "offered") and before and before.state == "waiting":
            arrival.taken_at.append(self._world.now)
        if row.state == "offered":
            arrival.received_at = min(arrival.received_at, self._world.now)
        if row.answer == "ended" and (arrival.ended_at == math.inf or row.reason == "worker-failed" != arrival.reason):
            arrival.ended_at, arrival.reason = self._world.now, row.reason

    def move_task(self, task: Message, gid: Gid) -> None:
        """Address a task to a member or, while it is queued, to its sender's gateway."""
        members = (one.party for host in self._world.hosts for one in (*host.agents.values(), *host.clients))
        del self.messages[task.key]
        task.to = next(
            (party for party in members if party.gid == gid), Party(gid, "pool", task.sender.host, is_push=True)
        )
        self.messages[task.key] = task

    def record_injection(self, text: str, agent: Party, store: int, is_polled: bool = False) -> None:
        if is_warning(text):
            return
        self.injections.append(Injection(self._world.now, message_number(text), agent, store, is_polled))
        self.note("typed", text, agent.address)
        message = self.find(message_number(text), agent)
        if arrival := message and self.arrivals.get((message.msg_id, agent.gid)):
            arrival.received_at = min(arrival.received_at, self._world.now)
        self._check_files(message_number(text), agent, store)

    def record_pull(self, text: str, client: Party, store: int, is_repeat: bool, session: str, cursor: int) -> None:
        if is_warning(text):
            return
        self.pulls.append(
            PulledMessage(self._world.now, message_number(text), client, store, is_repeat, session, cursor)
        )
        self.note("handed", text, client.address, is_repeat, cursor)
        self._check_files(message_number(text), client, store)

    def _check_files(self, number: int, party: Party, store: int) -> None:
        """Download the files of a message that `party` has just seen. Local agents share the sender's copy."""
        for message in (one for one in self.messages.values() if one.files and one.number == number):
            source = message.sender.host
            (folder,) = (f for f in self._world.folders if (f.host.name, f.host.store_number) == (party.host, store))
            spoiled = {content for host, content, _ in self.spoiled if host == source == party.host}
            self._world.faults.fault_counts["files-delivered"] += 1
            if any(
                folder.download(source, file) != data for file, data in message.files.items() if file not in spoiled
            ):
                self.file_violations.append(f"F1 {party.address} saw {message.name} without its files")

    def record_answer(self, number: int, text: str) -> None:
        """Record an answer returned by the asker's long poll."""
        self.questions[number].answers_received.append(text)
        self.note("answer", number, text)

    def record_confirm(self, session: str, cursor: int) -> None:
        """Record that a client confirmed everything delivered to `session` up to `cursor`."""
        self.confirmed |= {(h.number, h.client.gid) for h in self.pulls if h.session == session and h.cursor <= cursor}
        self.note("confirmed", session, cursor)


def is_warning(text: str) -> bool:
    """Return whether a message has no number, like a gateway's notices and the replies of turns."""
    return not text.startswith(("#", "?"))


def message_number(text: str) -> int:
    """Return the message number at the start of a body."""
    return int(text.partition(" ")[0].lstrip("#?"))
