"""The `dlq_*` methods, which list, show, retry and drop dead letters.

Dead letters stay on the broker, in the fleet's virtual host or the coordinator's. Reading them requires a login with
reporter permissions (`broker permissions --reporter`). A request fetches them without acknowledging and then requeues
them. Requests run one at a time, because a fetched message is invisible to other requests.

An encrypted message stays encrypted. `show` opens it if a trusted host signed it and this host has a recipient's key.

RabbitMQ closes the connection if a fetch finds that a quorum queue's leader has just died. A request that has changed
nothing yet then starts again on the next session.
"""

import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

import trio

from fleettrio.core.inbound.control_summary import summarise_request
from fleettrio.core.model.envelopes import exchange_for, expiration_ms
from fleettrio.core.model.kinds import is_persistent
from fleettrio.core.model.requests import RepublishRequested
from fleettrio.core.model.topology import DEAD_LETTERS, REPORTED_DEAD_LETTERS
from fleettrio.core.receipts.refused_copies import RETRY_MARK
from fleettrio.daemon.broker.port import BrokerSession, ConsumerLocked, QueueForbidden, RawDelivery
from fleettrio.daemon.doctor.checks import reporter_permission_error
from fleettrio.daemon.fleet.dead_letters import forwarding_headers
from fleettrio.daemon.fleet.realm import CoordinatorRealm, Realm
from fleettrio.daemon.fleet.trust import TrustReloader
from fleettrio.daemon.runtime.calls import NEW_CALL
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.socket.auth.callers import Caller
from fleettrio.daemon.socket.jsonrpc import CallError
from fleettrio.daemon.socket.permissions import operator_only
from fleettrio.daemon.socket.service import Connection, Handler
from fleettrio.daemon.store.queries import MIN_ID_CHARS
from fleettrio.errors import (
    EXPIRED,
    FAILED,
    NO_BROKER,
    NODE_DOWN_FIX,
    USAGE,
    QueueUnavailable,
    SessionLost,
    Undecryptable,
)
from fleettrio.ids import short_id
from fleettrio.schema import base
from fleettrio.schema import dead_letters as schema
from fleettrio.transports.text.sanitise import clean, one_line
from fleettrio.wire.envelope import Envelope
from fleettrio.wire.sealing import is_reader
from fleettrio.wire.signing import Parsed, parse_delivery

MAX_SCANNED = 10_000
NO_LIMIT = 2**31
CONFIRMED = "confirmed"
FAILOVER_S = 15.0
"""The time after which a request no longer starts again."""
_POLL_S = 0.25

_Method = Callable[[Any, Realm], Awaitable[Any]]


class DeadLetterMethods:
    """Handlers for the dead-letter queue."""

    def __init__(self, executor: Executor, trust: TrustReloader) -> None:
        self._executor = executor
        self._trust = trust
        self._leads = CoordinatorRealm(executor)
        self._gateway = executor.gateway
        self._lock = trio.Lock()

    def methods(self) -> dict[str, Handler]:
        methods: dict[str, _Method] = {"list": self.list, "show": self.show, "retry": self.retry, "drop": self.drop}
        action = "access dead letters, because they contain other agents' messages"
        return {f"dlq_{name}": operator_only(self._across_sessions(method), action) for name, method in methods.items()}

    async def list(self, params: schema.ListLetters, realm: Realm) -> schema.DeadLetters:
        async with self._session(realm) as broker:
            try:
                totals = [await broker.message_count(queue) or 0 for queue in (REPORTED_DEAD_LETTERS, DEAD_LETTERS)]
            except QueueForbidden:  # RabbitMQ 4.2.6 and 4.3.0 let a reporter read these queues, but not count them
                totals = []
            found: list[schema.DeadLetter] = []
            # A quorum queue shuffles the letters that earlier requests requeued, but keeps them ahead of the rest.
            while params.limit and len(found) < MAX_SCANNED and (raw := await broker.get(REPORTED_DEAD_LETTERS)):
                found.append(self._letter(raw, realm))
                if len(found) >= params.limit and not (raw.redelivered and broker.queue_type == "quorum"):
                    break
        found.sort(key=lambda letter: (letter.at, letter.msg_id))
        reported, waiting = totals or (len(found), 0)
        return schema.DeadLetters(found[: params.limit], reported, waiting, counted=bool(totals))

    async def show(self, params: schema.ShowLetter, realm: Realm) -> schema.ShownLetter:
        async with self._session(realm) as broker:
            raw = await self._find(broker, params.id)
        letter, body = self._letter(raw, realm), raw.body
        parsed = self._parsed(raw) if letter.encrypted else None
        sentence = self._status_text(letter, realm, parsed)
        if parsed:
            verifier = (realm is self._leads and self._trust.coordinator) or self._trust.verifier
            if problem := verifier.distrust(parsed):
                why = f"the body is encrypted, and was not opened because the sender cannot be verified ({problem})"
                return schema.ShownLetter(letter, b"", "", sentence, "unverified", why)
            try:
                _, _, body = verifier.opener.open(parsed.envelope, parsed.header, parsed.body)
            except Undecryptable as error:
                return schema.ShownLetter(letter, b"", "", sentence, error.reason, self._who_can_read(parsed, realm))
        summary = summarise_request(letter.kind, body, self._gateway.roster)
        return schema.ShownLetter(letter, body, one_line(summary, 200) or clean(body), sentence)

    async def retry(self, params: schema.RetryLetter, realm: Realm) -> base.Done:
        """Republish a dead letter unchanged to its original address. Recipients discard duplicates."""
        async with self._session(realm) as broker:
            raw = await self._find(broker, params.id)
            parsed = self._parsed(raw)
            if parsed is None:
                text = f"{params.id} is malformed and cannot be retried"
                raise CallError(FAILED, "malformed", text, _command("drop", realm))
            envelope, now = parsed.envelope, self._executor.clock.now()
            if envelope.expires_at <= now.wall:
                sender = self._sender(envelope, realm)
                text = f"{short_id(envelope.msg_id)} has expired and can no longer be delivered"
                raise CallError(EXPIRED, "expired", text, f"ask {sender} to send it again")
            exchange, persistent = exchange_for(envelope.kind), is_persistent(envelope.kind)
            ttl_ms = expiration_ms(envelope, now)
            headers = forwarding_headers(raw, {"dead": RETRY_MARK})
            event = RepublishRequested(NEW_CALL, exchange, envelope.to, persistent, ttl_ms, headers, raw.body)
            result = await realm.request(event, object)
            if result != CONFIRMED:
                text = f"the broker did not accept {short_id(envelope.msg_id)}: {result}"
                raise CallError(FAILED, str(result), text, "the message remains in the dead-letter queue")
            broker.ack(raw.tag)
        return base.Done(f"resent {short_id(envelope.msg_id)}")

    async def drop(self, params: schema.DropLetters, realm: Realm) -> base.Done:
        async with self._session(realm) as broker:
            if params.id:
                raw = await self._find(broker, params.id)
                broker.ack(raw.tag)
                return base.Done(f"dropped {params.id}")
            count = 0
            try:
                # Each fetch paces the acks. A quorum queue's channel defers a burst, and discards it when it closes.
                async for raw in _fetch(broker, REPORTED_DEAD_LETTERS, MAX_SCANNED):
                    broker.ack(raw.tag)
                    count += 1
            except SessionLost as lost:
                if count:
                    raise _interrupted(lost) from None
                raise
        return base.Done("dropped 1 dead letter" if count == 1 else f"dropped {count} dead letters")

    # --- helpers

    def _across_sessions(self, method: _Method) -> Handler:
        """Return a handler that repeats `method` on the next session if it loses its own."""

        async def handle(params: Any, _caller: Caller, _connection: Connection) -> Any:
            realm, deadline = self._realm(params.coordinator), trio.current_time() + FAILOVER_S
            while True:
                session = realm.session
                try:
                    return await method(params, realm)
                except SessionLost as lost:
                    error = _interrupted(lost)
                while trio.current_time() < deadline:
                    await trio.sleep(_POLL_S)
                    if realm.session is not None and realm.session is not session:
                        break
                else:
                    raise error

        return handle

    def _realm(self, coordinator: bool) -> Realm:
        leads = self._gateway.leads
        if coordinator and not leads.is_configured:
            raise CallError(
                USAGE, "no-coordinator", leads.unavailable_reason, "check [coordinator] in `fleettrio config show`"
            )
        return self._leads if coordinator else self._executor

    @contextlib.asynccontextmanager
    async def _session(self, realm: Realm) -> AsyncIterator[BrokerSession]:
        """Yield the broker session under the lock, then requeue all unacknowledged dead letters."""
        if realm.session is None:
            why = realm.link.send_error() or ("broker-unreachable", "no connection to the broker")
            raise CallError(NO_BROKER, why[0], why[1], "check the broker connection with `fleettrio status`")
        broker, survey = realm.session.broker, realm.session.survey
        async with self._lock:
            try:
                yield broker
            except ConsumerLocked:
                raise CallError(
                    FAILED, "not-allowed", *reporter_permission_error(self._gateway, realm is self._leads)
                ) from None
            except QueueUnavailable as error:
                raise CallError(NO_BROKER, "queue-unavailable", str(error), NODE_DOWN_FIX) from None
            finally:
                with trio.CancelScope(shield=True, deadline=trio.current_time() + 5), contextlib.suppress(SessionLost):
                    await broker.release(REPORTED_DEAD_LETTERS)
                survey.request_round()  # the number of dead letters may have changed

    async def _find(self, broker: BrokerSession, suffix: str) -> RawDelivery:
        """Fetch the dead letter whose id ends with `suffix`, leaving it unacknowledged."""
        if len(suffix) < MIN_ID_CHARS:
            raise CallError(USAGE, "usage", f"{suffix!r} is too short for an id", "give at least its last 4 digits")
        found = []
        async for raw in _fetch(broker, REPORTED_DEAD_LETTERS, MAX_SCANNED):
            parsed = self._parsed(raw)
            if parsed is not None and parsed.envelope.msg_id.endswith(suffix.lower()):
                found.append((parsed.envelope.msg_id, raw))
        if not found:
            text = f"no dead letter has an id ending with {suffix!r}"
            raise CallError(FAILED, "no-such-message", text, "fleettrio dlq list")
        if len({msg_id for msg_id, _ in found}) > 1:
            candidates = ", ".join(sorted(msg_id[-12:] for msg_id, _ in found)[:6])
            raise CallError(USAGE, "ambiguous", f"{suffix!r} matches several ids: {candidates}", "give more digits")
        return found[0][1]

    def _parsed(self, raw: RawDelivery) -> Parsed | None:
        parsed = parse_delivery(raw.headers, raw.body, body_limit=NO_LIMIT)
        return parsed if isinstance(parsed, Parsed) else None

    def _sender(self, envelope: Envelope, realm: Realm) -> str:
        """Return the sender's display address: an agent of this fleet, or another fleet's contact."""
        if realm is self._leads:
            return self._gateway.leads.address(envelope.host)
        return self._gateway.roster.address(envelope.sender, envelope.host)

    def _letter(self, raw: RawDelivery, realm: Realm) -> schema.DeadLetter:
        parsed = self._parsed(raw)
        reason, queue, at, _ = [*raw.headers.dead.split(" "), "", "", "", ""][:4]
        envelope = parsed.envelope if parsed else None
        return schema.DeadLetter(
            msg_id=envelope.msg_id if envelope else "",
            short=short_id(envelope.msg_id) if envelope else "?",
            kind=one_line(envelope.kind, 32) if envelope else "?",
            sender=self._sender(envelope, realm) if envelope else "?",
            queue=one_line(queue, 96),
            reason=one_line(reason, 32) or "unknown",
            at=int(at) if at.isdecimal() else 0,
            size=len(raw.body),
            expires_at=envelope.expires_at if envelope else 0,
            trace_id=envelope.trace_id if envelope else "",
            is_reported=True,
            encrypted=envelope is not None and envelope.sealed is not None,
        )

    def _who_can_read(self, parsed: Parsed, realm: Realm) -> str:
        """Name the hosts for which a verified message is encrypted, and where else its text is."""
        envelope = parsed.envelope
        readers = [f"a revoked key of {host}" if is_revoked else host for host, is_revoked in _readers(parsed, realm)]
        return (
            f"the body is encrypted for {', '.join(readers) or 'an unknown key'}, and this host cannot decrypt it; "
            f"to read it, run `fleettrio show {short_id(envelope.msg_id)} --body` on {envelope.host}, which sent it"
        )

    def _status_text(self, letter: schema.DeadLetter, realm: Realm, encrypted: Parsed | None) -> str:
        why = _EXPLANATIONS.get(letter.reason, _not_trusted)(letter)
        if not letter.msg_id:
            return why
        is_unreadable = encrypted and {is_revoked for _, is_revoked in _readers(encrypted, realm)} == {True}
        if is_unreadable or letter.expires_at <= self._executor.clock.now().wall:
            return f"{why}; ask {letter.sender} to send it again"
        return f"{why}; resend it with `{_command(f'retry {letter.short}', realm)}`"


def _readers(parsed: Parsed, realm: Realm) -> list[tuple[str, bool]]:
    """Return the host of each key for which a message is encrypted, and whether that key is revoked."""
    return [
        (host, realm.fleet.key(host, key.gen) == "revoked")
        for host, entry in sorted(realm.fleet.hosts.items())
        for key in entry.keys
        if is_reader(parsed.body, key.key)
    ]


_EXPLANATIONS: dict[str, Callable[[schema.DeadLetter], str]] = {
    "expired": lambda letter: f"it expired in {letter.queue} before it was consumed",
    "rejected": lambda letter: f"the host that consumes {letter.queue} refused it and notified the sender",
    "maxlen": lambda letter: f"it was dropped because {letter.queue} was full",
    "delivery_limit": lambda letter: f"it reached the redelivery limit of {letter.queue}",
}


def _not_trusted(letter: schema.DeadLetter) -> str:
    return f"the sender could not be verified ({letter.reason}) and was not notified"


def _command(subcommand: str, realm: Realm) -> str:
    return f"fleettrio dlq {subcommand}" + (" --coordinator" if isinstance(realm, CoordinatorRealm) else "")


def _interrupted(lost: SessionLost) -> CallError:
    return CallError(NO_BROKER, "broker-unreachable", f"lost the broker connection: {lost}", "try again")


async def _fetch(broker: BrokerSession, queue: str, limit: int) -> AsyncIterator[RawDelivery]:
    """Fetch up to `limit` messages from a queue without acknowledging them."""
    for _ in range(limit):
        raw = await broker.get(queue)
        if raw is None:
            return
        yield raw
