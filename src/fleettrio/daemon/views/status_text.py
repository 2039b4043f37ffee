"""One-line status text for sent and received messages: the state, its cause and the next step.

The text combines a row's state, the explanation of its reason code from `views.reasons`, and the recipient's
current status. With `tools=True`, advice names MCP tools instead of commands, because an MCP client may have no shell.
"""

from collections.abc import Callable, Mapping

from fleettrio.core.asks.task_questions import task_of
from fleettrio.core.control.claims import split_key
from fleettrio.core.files.receiving import WAITING_FOR_FILES
from fleettrio.core.gateway import Gateway
from fleettrio.core.inbound.control_summary import ALL
from fleettrio.core.inbound.tombstones import RECALL_LIMIT
from fleettrio.core.model.endings import FAILURES, HOST_REVOKED, INTERRUPTED, WORKER_FAILED, end_reason
from fleettrio.core.model.envelopes import claim_of
from fleettrio.core.model.kinds import LIVE_KINDS, RETRYABLE_KINDS
from fleettrio.core.model.outcome import is_given_up, may_get_reply
from fleettrio.core.model.rows import (
    CALL,
    DELIVERED_STATES,
    AgentStatus,
    Answer,
    BridgeStage,
    Entity,
    InboxRow,
    InboxState,
    PeerEntity,
    SentRow,
    SentState,
)
from fleettrio.core.outbound.handoffs import attempts_of
from fleettrio.core.receipts.hold_reports import NOT_READY
from fleettrio.core.state.outbox import SLOW_LINK
from fleettrio.core.state.outcomes import NO_REPLY_DETAILS, OTHER_COPY, REFUSED, REPLY_FAILED, WAITING_STATES
from fleettrio.core.tasks.pending import MAX_SUMMARY
from fleettrio.daemon.views.encryption import UNREAD, is_ciphertext
from fleettrio.daemon.views.files import progress_text
from fleettrio.daemon.views.outages import is_paused_in_task, outage_sentence, unavailable_view
from fleettrio.daemon.views.queued import queued_text
from fleettrio.daemon.views.reasons import (
    ENDED,
    FAILED,
    HELD,
    NO_WAITER,
    REVOKED,
    UNCONFIRMED,
    UNKNOWN,
    reason_text,
    refused_by,
    why_refused,
)
from fleettrio.daemon.views.times import ago, clock, dated
from fleettrio.ids import Gid, HostId, WallMs, short_id
from fleettrio.integrations.acp.command import ACP
from fleettrio.states import is_worth_a_peek, outage_advice, outage_text, state_word, via_label
from fleettrio.transports.text.sanitise import one_line
from fleettrio.wire.envelope import Kind
from fleettrio.wire.gids import is_trace_id
from fleettrio.wire.signing import SKEW_MS

NO_BROKER, OFFLINE = "no-broker", "offline"
_AT_RECIPIENT = (SentState.HELD, SentState.INJECTED, SentState.DRAINED, SentState.UNCONFIRMED)
_BUSY = ("working", "blocked", "away", "stopping")
_BRIDGE_STAGES = {
    None: "no longer in the bridge's spool",
    BridgeStage.SPOOLED: "waiting for the bridge",
    BridgeStage.EXPORTED: "exported",
    BridgeStage.ACCEPTED: "accepted by the rendezvous",
}

# --- sent messages


def sent_status_text(row: SentRow, recipient: str, gateway: Gateway, now: WallMs, *, tools: bool = False) -> str:
    """Describe the status of a sent message."""
    text = _sent_state(row, recipient, gateway, now, tools)
    if row.handoffs and (attempts := attempts_of(row)):
        tried = (f"{one.member} ({one.reason})" if one.reason else one.member for one in attempts)
        text = f"{text}; also attempted by {', '.join(tried)}"
    if row.state in _AT_RECIPIENT and (silence := _why_no_reply_can_arrive(row, gateway, now)):
        text = f"{text}; {silence}"
    elif (
        row.state in _AT_RECIPIENT
        and row.wants_reply
        and may_get_reply(row)
        and gateway.pools.members.is_disconnected(row)
    ):
        doubt = "" if row.state is SentState.HELD else ", so it may be working on it or have exited"
        text = f"{text}; {recipient} is disconnected{doubt}"
    elif row.gid in gateway.roster.inactive.since and row.wants_reply and may_get_reply(row):
        text = f"{text}; {recipient} has shown no activity since {dated(gateway.roster.inactive.since[row.gid], now)}"
    is_waiting = row.files and row.state in (SentState.CONFIRMED, SentState.HELD) and not row.recalling
    if not is_waiting or not (progress := progress_text(row, gateway)):
        return text
    is_only_cause = (gateway.outbox.progress_detail(row.key) or row.detail) == WAITING_FOR_FILES
    if is_only_cause and (row.to_host in gateway.roster.bridged or not gateway.roster.is_offline(row.to_host, now)):
        return f"queued at {row.to_host} for {recipient}: {progress}"
    return f"{text}; {progress}"


def why_unreachable(host: HostId, gateway: Gateway, now: WallMs) -> str:
    """Return the code for why nothing can be heard from a host, if so. A bridged host has no known presence."""
    if not gateway.roster.needs_broker(host):
        return ""
    if not gateway.link.is_open:
        return NO_BROKER
    return OFFLINE if gateway.roster.is_offline(host, now) else ""


def _why_no_reply_can_arrive(row: SentRow, gateway: Gateway, now: WallMs) -> str:
    is_task = row.wants_reply and row.kind in (Kind.SEND, Kind.BROADCAST) and may_get_reply(row)
    reason = why_unreachable(row.to_host, gateway, now) if is_task else ""
    if reason == NO_BROKER:
        outage = gateway.ssh.outage(row.to_host, now)
        return "no reply can arrive until this host is connected to the broker" + (
            f" ({outage.text})" if outage else ""
        )
    return reason and f"no reply can arrive until {row.to_host} is back ({_silence(row.to_host, gateway, now)})"


def _silence(host: HostId, gateway: Gateway, now: WallMs) -> str:
    """Say since when an offline host has been silent."""
    peer = gateway.roster.peers.get(host)
    how = "shut down at" if peer and peer.has_left else "unresponsive since"
    silent = f"{how} {dated(peer.heard_at, now)}" if peer and peer.heard_at else "never seen"
    if peer and abs(peer.offset_ms) > SKEW_MS:
        ahead = "ahead of" if peer.offset_ms > 0 else "behind"
        silent += f": its clock is {abs(peer.offset_ms) / 1000:.0f} s {ahead} ours"
    elif outage := gateway.ssh.outage(host, now):
        silent += f": {outage.text}"
    return silent


def _sent_state(row: SentRow, recipient: str, gateway: Gateway, now: WallMs, tools: bool) -> str:
    if row.answered_by:
        return f"{recipient} answered it" + (
            " automatically, with its final output" if row.answer is Answer.AUTO else ""
        )
    if (
        sentence := queued_text(row, recipient, gateway, now)
        or _special_case(row, recipient, gateway)
        or _bridged(row, gateway, now)
    ):
        return sentence
    match row.state:
        case SentState.ACCEPTED | SentState.WRITTEN:
            return "sending to the broker"
        case SentState.OUTCOME_UNKNOWN:
            why = _reason(UNKNOWN, row, recipient) or "the broker did not confirm it"
            return f"unknown: it was published, but {why}; {row.to_host} will be queried once it is online"
        case SentState.CONFIRMED:
            return _waiting(row, recipient, gateway, now, tools)
        case SentState.UNKNOWN:
            return f"unknown: {_reason(UNKNOWN, row, recipient)}; {row.to_host} will be queried again once it is online"
        case SentState.HELD:
            return _held(row, recipient, gateway, now, tools)
        case SentState.INJECTED:
            return _injected(row, recipient, gateway, now, tools)
        case SentState.UNCONFIRMED:
            return _unconfirmed(row, recipient)
        case SentState.DRAINED:
            return f"read by {recipient} at {clock(row.at)}"
        case SentState.FAILED:
            return _failed(row, recipient, gateway, tools)
        case _:
            return _ended(row, recipient)


def _sent_ask(row: SentRow, recipient: str) -> str:
    """Describe a sent question or answer. Return an empty string if the general text applies."""
    is_question = row.kind == Kind.ASK
    match row.state:
        case SentState.CONFIRMED | SentState.HELD if is_question:
            return f"asked at {clock(row.ts)}: {recipient} has not answered yet"
        case SentState.EXPIRED if is_question:
            return f"expired: {recipient} did not answer in time"
        case SentState.FAILED if row.reason in ("no-waiter", "too-late") and row.detail in NO_WAITER:
            return f"failed: {NO_WAITER[row.detail].format(who=recipient, host=row.to_host)}"
        case SentState.DRAINED if not is_question:
            return f"{recipient} received the answer"
        case SentState.FAILED if is_question and row.reason == "abandoned":
            return "cancelled: the asker stopped waiting" + (f" ({row.detail})" if row.detail else "")
    return ""


def _injected(row: SentRow, recipient: str, gateway: Gateway, now: WallMs, tools: bool) -> str:
    """Describe a delivered message, including whether the agent is still working on it."""
    if row.answer is Answer.ENDED:
        return _unanswered(row, recipient, gateway, now, tools)
    agent = gateway.roster.find(row.gid)
    is_known = row.wants_reply and not why_unreachable(row.to_host, gateway, now)
    if is_known and agent and agent.unavailable and (why := _outage(agent, recipient, gateway, now, tools)):
        return f"the task stays open, but {why}"
    if is_known and agent and agent.status == AgentStatus.BLOCKED and (question := _open_question(row, gateway)):
        short = short_id(question.msg_id)
        commands = f"`fleettrio show {short}`, then `fleettrio answer {short} TEXT`"
        how = f'fleet_read(id="{short}"), then fleet_answer' if tools else commands
        return f"{recipient} waits for your answer to its question: {how}"
    if (
        is_known
        and agent
        and (agent.status == AgentStatus.BLOCKED or (agent.status == AgentStatus.WORKING and not row.waits_for))
    ):
        doing = "working on it" if agent.status == AgentStatus.WORKING else "blocked at a dialog"
        since = max(agent.since, row.at)
        return f"{recipient} is {doing} ({ago(since, now)}){_peek_hint(recipient, agent, since, now, tools)}"
    return _unfinished(row, recipient, gateway) if row.waits_for else _delivered(row, recipient)


def _unanswered(row: SentRow, recipient: str, gateway: Gateway, now: WallMs, tools: bool) -> str:
    """Describe a task that has ended. A failed or interrupted one is withdrawn, so no reply follows."""
    text, reason = f"{recipient} ended its turn without answering ({row.detail})", end_reason(row.reason, row.detail)
    if reason not in FAILURES and reason != INTERRUPTED:
        return text if gateway.roster.is_removed(row.gid) else f"{text}; a later reply will still be delivered"
    outage = unavailable_view(gateway.roster.find(row.gid), gateway, now)
    if outage is None or outage.reason != reason:
        return text
    return f"{text}; {outage_text('it', reason)}: {outage_advice(recipient, reason, tools=tools)}"


def _open_question(task: SentRow, gateway: Gateway) -> InboxRow | None:
    """Return the question about a task that its recipient has asked this host."""
    questions = (row for row in gateway.ledger.rows.values() if row.kind == Kind.ASK and row.sender == task.gid)
    return next((row for row in questions if task_of(row) == task.msg_id), None)


def _control_request(row: SentRow, _recipient: str) -> str:
    """Describe a SPAWN or STOP request. Return an empty string if the general text applies."""
    match row.state:
        case SentState.CONFIRMED:
            return f"{row.to_host} is {'starting' if row.kind == Kind.SPAWN else 'stopping'} the agent"
        case SentState.READY:
            return f"ready since {clock(row.at)} as {row.detail}@{row.to_host}"
        case SentState.DONE:
            return f"agent stopped at {clock(row.at)}" + (f"; {row.detail}" if row.detail else "")
        case SentState.FAILED if row.reason == "recipient-gone":
            return f"failed: {row.detail or 'the agent no longer exists'}"
    return ""


def _coordination(row: SentRow, recipient: str) -> str:
    """Describe a message to another fleet's contact. Return an empty string if the general text applies.

    That host is never queried. It sends receipts on its own, and resending the same bytes is harmless. No tool can
    resend under the same id, so the advice is always a command.
    """
    again = f"it is safe to resend: fleettrio send --retry {short_id(row.msg_id)}"
    match row.state:
        case SentState.CONFIRMED:
            return f"queued for {recipient}, at the coordinator's broker or at {row.to_host}"
        case SentState.OUTCOME_UNKNOWN:
            why = _reason(UNKNOWN, row, recipient) or "the broker did not confirm it"
            return f"unknown: it was published, but {why}; {row.to_host} will report if it arrived, and {again}"
        case SentState.UNKNOWN:
            return f"unknown: {_reason(UNKNOWN, row, recipient)}, and the message has expired"
    return ""


_BY_KIND: Mapping[str, Callable[[SentRow, str], str]] = {
    **dict.fromkeys((Kind.ASK, Kind.ANSWER), _sent_ask),
    **dict.fromkeys((Kind.SPAWN, Kind.STOP), _control_request),
    Kind.COORD: _coordination,
}
"""Formatters for the message kinds that override the text of some states."""


def _special_case(row: SentRow, recipient: str, gateway: Gateway) -> str:
    """Describe a pending recall or a kind-specific state. Return an empty string if the general text applies."""
    if row.reason == WORKER_FAILED:
        return f"{recipient} reported a failure: {row.detail}"
    if row.reason == REPLY_FAILED:
        return f"{recipient} replied, but the reply or its files cannot reach this host ({row.detail})"
    if row.reason in NO_REPLY_DETAILS and row.state in DELIVERED_STATES:
        return f"delivered to {recipient}, but no reply is expected: {row.detail}"
    if row.reason == HOST_REVOKED and row.state is not SentState.FAILED:
        return f"delivered to {recipient}, but no reply can arrive: {_revocation(row.to_host, gateway)}"
    if row.state in WAITING_STATES and gateway.outbox.progress_note(row.key) == RECALL_LIMIT:
        why = f"{row.to_host} has not received the message and cannot store more recalls from this host"
        return f"not cancelled yet: {why}; the recall will be retried, but the message may be delivered first"
    if gateway.awaits_next_session(row):
        return "unknown: the broker connection was lost; do not resend it, because the daemon does when it reconnects"
    if row.reason == SLOW_LINK and row.state is SentState.OUTCOME_UNKNOWN:
        return "still sending to the broker over a slow link; do not resend it, and keep the daemon running"
    if row.reason == OTHER_COPY and row.state in WAITING_STATES:
        return f"unknown: {_reason(UNKNOWN, row, recipient)}"
    if is_given_up(row):
        can_retry = (
            row.at < row.expires_at and not (row.pool or row.recalling) and row.kind in (*RETRYABLE_KINDS, Kind.COORD)
        )
        retry = f"; it is safe to resend: fleettrio send --retry {short_id(row.msg_id)}" if can_retry else ""
        asked = "" if row.kind == Kind.COORD else f"; {row.to_host} has yet to confirm that"
        return f"unknown: {_reason(UNKNOWN, row, recipient)}{asked}{retry}"
    if row.expired_in_transit:
        return f"expired: it never arrived at {row.to_host}, so it was not delivered to {recipient}"
    if row.kind in RETRYABLE_KINDS and row.to_host not in gateway.roster.bridged and gateway.outbox.is_absent(row):
        # No tool can resend under the same id, and a new message could be delivered as well as this one.
        retry = f"it is safe to resend: fleettrio send --retry {short_id(row.msg_id)}"
        retry = "this host resends it" if row.pool else retry
        return f"not received by {row.to_host} yet: still at the broker, or lost; {retry}"
    formatter = _BY_KIND.get(row.kind)
    return formatter(row, recipient) if formatter else ""


def _bridged(row: SentRow, gateway: Gateway, now: WallMs) -> str:
    """Describe a message that a bridged host has not reported on. Return an empty string for any other."""
    if row.to_host not in gateway.roster.bridged or row.kind == Kind.COORD or not row.header:
        return ""
    stage, host = _BRIDGE_STAGES[gateway.outbox.bridge_stage(row.key)], row.to_host
    match row.state:
        case SentState.ACCEPTED:
            return "being written to the bridge's spool"
        case SentState.OUTCOME_UNKNOWN:
            retry = f"fleettrio send --retry {short_id(row.msg_id)}"
            return f"unknown: it may not have reached the bridge's spool; it is safe to resend: {retry}"
        case SentState.UNKNOWN:
            return f"unknown: {stage}, but expired without a receipt from {host}; a late receipt will still count"
        case SentState.CONFIRMED if gateway.outbox.progress_note(row.key) in ("", "absent"):
            recall = ", recall pending" if row.recalling else ""
            return f"{stage} (no receipt from {host} yet{recall}, expires {dated(row.expires_at, now)})"
    return ""


def _held(row: SentRow, recipient: str, gateway: Gateway, now: WallMs, tools: bool) -> str:
    if (local := gateway.ledger.get(row.key)) and local.state.is_open:
        return inbox_status_text(local, recipient, gateway, now, tools=tools)
    if gateway.outbox.progress_note(row.key) in ("waiting", *HELD):  # the recipient has changed to push delivery
        return _waiting(row, recipient, gateway, now, tools)
    why = _reason(HELD, row, recipient) if row.reason else _undecided_sent_claim(row, gateway, now)
    if not why and (text := _with_workers(row, recipient, gateway, now)):
        return text
    return f"{state_word(row.state, row.reason)} at {row.to_host}: {why or f'{recipient} has not acknowledged it yet'}"


def _waiting(row: SentRow, recipient: str, gateway: Gateway, now: WallMs, tools: bool) -> str:
    if row.to_host == gateway.settings.me.host:
        local = gateway.ledger.get(row.key)
        return inbox_status_text(local, recipient, gateway, now, tools=tools) if local else f"queued for {recipient}"
    if row.to_host not in gateway.roster.bridged and gateway.link.is_standalone and row.header:
        return f"no receipt from {row.to_host}, to which this host no longer has a broker or a bridge"
    if row.to_host not in gateway.roster.bridged and gateway.roster.is_offline(row.to_host, now):
        return f"queued ({row.to_host} {_silence(row.to_host, gateway, now)}, expires {dated(row.expires_at, now)})"
    if gateway.ssh.links and (outage := gateway.ssh.outage(row.to_host, now)):  # before its heartbeats are missed
        return f"queued ({outage.text}, expires {dated(row.expires_at, now)})"
    note = gateway.outbox.progress_note(row.key)
    if note == "absent":
        return f"not received by {row.to_host} yet: still at the broker, or lost (the outcome will be reported)"
    if note in HELD and not _is_held_by_outage(note, row.gid, gateway, now):
        detail = gateway.outbox.progress_detail(row.key)
        held = reason_text(HELD, note, detail, who=recipient, host=row.to_host, short=short_id(row.msg_id))
        return f"{state_word(row.state, note)} at {row.to_host} for {recipient}: {held}"
    # Until the host reports on the message, it may still be at the broker.
    queued = f"queued at {row.to_host} for {recipient}" if note else f"queued for {recipient}"
    if why := _undecided_sent_claim(row, gateway, now):
        return f"{queued}: {why}"
    if text := _with_workers(row, recipient, gateway, now):
        return text
    busy = _busy(row.gid, recipient, gateway, now, tools)
    return queued + (f": {busy}" if busy else f" ({state_word(note)} there)" if note not in ("", "waiting") else "")


def _with_workers(row: SentRow, name: str, gateway: Gateway, now: WallMs) -> str:
    """Describe a message to busy workers on another host, which reports only the end of a task."""
    other = gateway.roster.remote_entities.get(row.gid)
    if (
        other is None
        or not other.room
        or other.status != AgentStatus.WORKING
        or why_unreachable(row.to_host, gateway, now)
    ):
        return ""
    return f"queued or running: {name} is working, {ago(other.since, now)}"


def _busy(gid: Gid, name: str, gateway: Gateway, now: WallMs, tools: bool) -> str:
    """Say why an agent on another host cannot take a message, if its announced state explains that."""
    other = gateway.roster.remote_entities.get(gid)
    if other is None or other.status not in _BUSY:
        return ""
    if other.unavailable and (why := _outage(other, name, gateway, now, tools)):
        return why
    return f"{name} is {other.status}, {ago(other.since, now)}{_peek_hint(name, other, other.since, now, tools)}"


def _is_held_by_outage(hold: str, gid: Gid, gateway: Gateway, now: WallMs) -> bool:
    """Return whether presence explains another host's hold. Only that has the reset time."""
    return hold == NOT_READY and unavailable_view(gateway.roster.find(gid), gateway, now) is not None


def _outage(agent: Entity | PeerEntity, name: str, gateway: Gateway, now: WallMs, tools: bool) -> str:
    outage = unavailable_view(agent, gateway, now)
    return outage_sentence(name, outage, now, tools=tools) if outage else ""


def _failed(row: SentRow, recipient: str, gateway: Gateway, tools: bool) -> str:
    if not row.reason.startswith(REFUSED):
        if row.reason == HOST_REVOKED and gateway.roster.is_revoked:
            return f"failed: {REVOKED}"
        if row.reason == "claimed-by":
            return f"not delivered to {recipient}: {row.detail} holds the claim"
        if row.reason == "stale-dropped":
            return f"dropped at {row.to_host} as requested, because the code has changed: {row.detail}"
        return f"failed: {_reason(FAILED, row, recipient, tools)}"
    return f"{refused_by(row)} refused it: {why_refused(row, recipient, gateway, tools=tools)}"


# --- received messages


def inbox_status_text(row: InboxRow, name: str, gateway: Gateway, now: WallMs, *, tools: bool = False) -> str:
    """Describe the status of a message received for the local recipient `name`."""
    if row.kind in LIVE_KINDS and (sentence := _received_ask(row, name, tools)):
        return sentence
    match row.state:
        case InboxState.WAITING:
            return _queued_locally(row, name, gateway, now, tools)
        case InboxState.INJECTING:
            return f"delivering to {name}"
        case InboxState.OFFERED:
            return _offered(row, name, gateway, now)
        case InboxState.INJECTED if row.answer:
            outcomes = {
                Answer.REPLIED: "answered",
                Answer.AUTO: "answered automatically, with the agent's final output",
            }
            return f"{_delivered(row, name)}; {outcomes.get(row.answer, f'not answered: {row.detail}')}"
        case InboxState.INJECTED:
            return _unfinished(row, name, gateway) if row.waits_for else _delivered(row, name)
        case InboxState.DRAINED:
            return f"{name} reported a failure: {row.detail}" if row.answer else f"read by {name} at {clock(row.at)}"
        case InboxState.UNCONFIRMED:
            return _unconfirmed(row, name)
        case InboxState.FAILED if is_ciphertext(row):
            return f"failed: {UNREAD}"
        case InboxState.FAILED if row.reason in (HOST_REVOKED, "revoked"):
            return f"failed: {_revocation(row.from_host, gateway)}"
        case InboxState.FAILED if row.reason:
            return f"failed: {_reason(FAILED, row, name, tools)}"
        case _:
            return _ended(row, name)


def remote_inbox_status_text(
    row: InboxRow, name: str, host: HostId, gateway: Gateway, now: WallMs, *, tools: bool = False
) -> str:
    """Describe a message that another host received. This host's pauses and queues say nothing about it."""
    if row.state is not InboxState.WAITING or row.kind in LIVE_KINDS:
        return inbox_status_text(row, name, gateway, now, tools=tools)
    if row.held and not _is_held_by_outage(row.held, row.gid, gateway, now):
        why = reason_text(HELD, row.held, row.detail, who=name, host=host, short=short_id(row.msg_id))
    else:
        why = _busy(row.gid, name, gateway, now, tools)
    return f"{state_word(row.state, row.held)} at {host} for {name}" + (f": {why}" if why else "")


def _received_ask(row: InboxRow, name: str, tools: bool) -> str:
    """Describe a received question or answer. Return an empty string if the general text applies."""
    is_question, is_open = row.kind == Kind.ASK, row.state in (InboxState.WAITING, InboxState.OFFERED)
    match row.state:
        case _ if is_question and is_open:
            short = short_id(row.msg_id)
            action = f"fleet_answer with id {short}" if tools else f"fleettrio answer {short} 'TEXT'"
            return f"question open until {clock(row.expires_at)}; {name} can answer it: {action}"
        case InboxState.DRAINED if is_question:
            return f"{name} answered it at {clock(row.at)}"
        case InboxState.RECALLED if is_question:
            return f"cancelled at {clock(row.at)}: the asker stopped waiting"
        case InboxState.EXPIRED if is_question:
            return f"expired: {name} did not answer in time"
        case InboxState.FAILED if row.reason == "no-waiter":
            return f"not shown: {name} was not listening when it arrived" + (f" ({row.detail})" if row.detail else "")
        case InboxState.WAITING if row.when == CALL:
            return f"answer queued for the call in which {name} asked"
    return ""


def _offered(row: InboxRow, name: str, gateway: Gateway, now: WallMs) -> str:
    if (agent := gateway.roster.entities.get(row.gid)) and agent.serving:
        return f"{name} is working on it ({ago(row.at, now)})"
    return f"delivering to {name}, which has not acknowledged it yet"


def _queued_locally(row: InboxRow, name: str, gateway: Gateway, now: WallMs, tools: bool) -> str:
    again = " (possible redelivery)" if row.repeat else ""
    if pause := gateway.pauses.for_message(row):
        _, target = describe_pause(pause.target, gateway)
        paused = f"paused by {pause.by} at {dated(pause.at, now)}; to continue, run `fleettrio resume {target}`"
        return f"held for {name}{again}: {paused}"
    if row.held:
        me, short = gateway.settings.me.host, short_id(row.msg_id)
        held = reason_text(HELD, row.held, row.detail, who=name, host=me, short=short)
        return f"{state_word(row.state, row.held)} for {name}{again}: {held}"
    if why := gateway.files.receiver.hold_reason(row):
        progress = progress_text(row, gateway) if why == WAITING_FOR_FILES else ""
        return f"queued for {name}{again}: {progress or why}"
    if why := _undecided_claim(row.claim, row.from_host, gateway, now):
        return f"queued for {name}{again}: {why}"
    why, since = gateway.why_queued(row.gid)
    entity = gateway.roster.entities.get(row.gid)
    if entity and entity.unavailable and (outage := _outage(entity, name, gateway, now, tools)):
        return f"queued for {name}{again}: {outage}"
    if why and since:
        hint = _peek_hint(name, entity, entity.since, now, tools) if entity else ""
        return f"queued for {name}{again}: {why}, {ago(since, now)}{hint}"
    if entity and entity.takes == "pull" and not again:
        # Name no tool here: the advice is for the recipient, but a sending model would follow it.
        return f"queued until {name} reads its inbox" + ("" if tools else ": fleettrio inbox --take")
    return f"queued for {name}{again}"


# --- shared helpers


def _peek_hint(address: str, agent: Entity | PeerEntity, since: int, now: WallMs, tools: bool) -> str:
    """Point to `peek`, which is not a tool, if the agent is blocked or has been working for long."""
    if tools or not is_worth_a_peek(agent.status, now - since):
        return ""
    is_asking = (agent.harness, agent.status) == (ACP, "blocked")  # its approver may lack the grant to peek
    return f"; see `fleettrio peek {address}`" + (" or, as its approver, `fleettrio inbox`" if is_asking else "")


def _delivered(row: SentRow | InboxRow, name: str) -> str:
    return f"delivered to {name} at {clock(row.at)}" + (f" by {via_label(row.via)}" if row.via else "")


def _unfinished(row: SentRow | InboxRow, name: str, gateway: Gateway) -> str:
    if is_paused_in_task(row, gateway):
        return f"{name} has not finished it, and is paused until its operator runs `fleettrio resume`"
    return f"{name} has not finished it, and waits for {one_line(row.waits_for, MAX_SUMMARY)}"


def _unconfirmed(row: SentRow | InboxRow, name: str) -> str:
    why = _reason(UNCONFIRMED, row, name)
    text = f"unconfirmed: it may have reached {name} ({why}) and will not be resent automatically"
    if row.answer is Answer.ENDED:
        text += "; no reply is expected, but a later one will still be delivered"
    return text


def _undecided_sent_claim(row: SentRow, gateway: Gateway, now: WallMs) -> str:
    return _undecided_claim(claim_of(row), gateway.settings.me.host, gateway, now)


def _undecided_claim(claim: str, from_host: HostId, gateway: Gateway, now: WallMs) -> str:
    """Explain why a message's claim cannot be decided. Return an empty string if its arbiter is online."""
    if not claim:
        return ""
    named, key = split_key(claim)
    arbiter = named or from_host
    if arbiter in gateway.roster.bridged:
        return "" if gateway.links.bridge.status.is_live else f"the claim on {key!r} needs the courier to {arbiter}"
    if not gateway.roster.is_offline(arbiter, now):
        return ""
    return f"the claim on {key!r} is decided by {arbiter}, which is unresponsive"


def _ended(row: SentRow | InboxRow, name: str) -> str:
    if row.state in (SentState.SUPERSEDED, InboxState.SUPERSEDED) and row.detail:
        return f"superseded {row.detail}: not delivered to {name}"
    text = ENDED.get(str(row.state), "").format(who=name)
    why = f" ({row.reason}{': ' if row.reason and row.detail else ''}{row.detail})" if row.reason or row.detail else ""
    word = state_word(str(row.state), row.reason)
    return f"{word}: {text}{why}" if text and text != word else f"{word}{why}"


def _revocation(other: HostId, gateway: Gateway) -> str:
    """Say whether this host or `other` was revoked."""
    return REVOKED if gateway.roster.is_revoked else f"the fleet's owner revoked {other}"


def _reason(table: Mapping[str, str], row: SentRow | InboxRow, name: str, tools: bool = False) -> str:
    host = row.to_host if isinstance(row, SentRow) else row.from_host
    short, pooled = short_id(row.msg_id), isinstance(row, SentRow) and bool(row.pool)
    return reason_text(
        table, row.reason, row.detail, who=name, host=host, short=short, tools=tools, is_pooled=pooled, kind=row.kind
    )


def describe_pause(target: str, gateway: Gateway) -> tuple[str, str]:
    """Return a description of a pause target, and the `resume` argument that lifts the pause."""
    roster, me = gateway.roster, gateway.settings.me.host
    if target in (ALL, me):
        return "all delivery on this host", "--all" if target == ALL else me
    if is_trace_id(target):
        return "this host's delivery of a conversation", target[-8:]
    name = roster.address(Gid(target), HostId("")) if roster.knows(Gid(target)) else target
    return name if target in roster.entities else f"this host's delivery of messages from {name}", name
