"""Explanations of reason codes, with one table per message state.

Each entry is a template without a final full stop. `{who}` is the recipient, `{host}` its host and `{id}` the short
message id. `{retry}` and `{list}` expand to a command, or to a tool for MCP clients. Add an entry for every new reason
code; a code without one is shown verbatim, followed by its detail.
"""

import re
from collections.abc import Mapping

from fleettrio.core.agents.spawn import OPERATOR_ONLY, builtin_advice
from fleettrio.core.gateway import Gateway
from fleettrio.core.model.kinds import LIVE_KINDS
from fleettrio.core.model.rows import SentRow, Source
from fleettrio.core.receipts.incoming import TRUST_REASONS
from fleettrio.core.state.outcomes import REFUSED, refusal_reason
from fleettrio.ids import short_id
from fleettrio.wire.envelope import Kind
from fleettrio.wire.fleet import grant_for
from fleettrio.wire.gids import is_name

_COMMANDS = {
    "retry": "`fleettrio send --retry {id}`",
    "list": "`fleettrio list`",
    "queue": ", or send with --queue to wait for the broker",
}
_FOR_POOL = {**_COMMANDS, "retry": "a new `fleettrio send`, or with --rerun-failed if it has a key"}
_TOOLS = {"retry": "fleet_send", "list": "fleet_list", "queue": ", or send with queue=true to wait for the broker"}

FAILED: Mapping[str, str] = {
    "abandoned": "the asker stopped waiting",
    "bridge-full": "the bridge's spool for {host} is full; push or export it, then resend with {retry}",
    "bridge-unavailable": "the bridge's spool could not be written; run `fleettrio doctor`, then resend with {retry}",
    "bridge-untrusted": "the message was not sent",
    "broker-blocked": "the broker has a memory or disk alarm; once it clears, resend with {retry}",
    "broker-rebuilt": "the broker was rebuilt without its messages before {host} got this one; resend with {retry}",
    "broker-unreachable": "the broker was unreachable, so the message never left this host; resend with {retry}{queue}",
    "broker-rejected": "the broker does not accept the message; if it is too large, raise `max_message_size` there",
    "busy": "too many messages were queued for the broker; resend with {retry}",
    "claim-undecided": "the message's claim could not be decided",
    "crash-suspect": "{host} crashed twice on this message and dead-lettered it; run `fleettrio dlq list` there",
    "crashed-mid-spawn": "{host} crashed while starting the agent; spawn it again",
    "erased": "the message was erased before it was delivered",
    "damaged": "the message was damaged in the store on {host}; send it again",
    "bundle-refused": "its host returned to an earlier release before reading it; resend with {retry}",
    "delivery-limit": "the broker's redelivery limit was reached; resend with {retry}",
    "file-corrupt": "an attached file did not match its checksum when it arrived; send a new message",
    "file-missing": "the sender's host no longer has an attached file; attach it to a new message",
    "files-quota": "the host of {who} has no room for the attachments; run `fleettrio files --prune` there, or raise "
    "its `[files]` limits or free disk space, then send a new message",
    "files-unroutable": "a relay on the route cannot forward attachments; update fleettrio on the relays, then send a "
    "new message",
    "host-revoked": "{host} is no longer trusted",
    "host-silent": "{host} is unresponsive; check with `fleettrio ping {host}`",
    "inbox-full": "the inbox of {who} is full; try again after it has read some messages",
    "ledger-lost": "the store on {host} was replaced after the message was sent, so it may have been delivered",
    "loop": "the relays sent it in a loop; check `fleettrio regions route {host}`, then resend with {retry}",
    "lost-with-broker": "the question was lost when the broker connection closed; ask again",
    "nacked": "the broker queue of {who} is full; try again later",
    "host-outdated": "it was not sent; update fleettrio on {host}, then resend with {retry}",
    "no-member": "no member of the pool can take it any more; send a new message",
    "no-route": "the relays have no route to {host}; check `fleettrio regions`, then resend with {retry}",
    "no-such-recipient": "no agent has that name; {list} shows the known agents",
    "no-waiter": "{who} is not listening for questions; send a message instead",
    "not-encrypted": "it was not sent; update fleettrio on {host}, then resend with {retry}",
    "not-fresh": "{who} could not give the task a new conversation",
    "overflow": "the broker dropped it because the queue of {who} was full; resend later with {retry}",
    "queue-unavailable": "the queue of {who} is on a broker node that is down; once it is back, resend with {retry}",
    "recipient-gone": "{who} no longer exists",
    "revoked": "{host} no longer trusts this host's key",
    "spawn-failed": "the agent could not be started",
    "spawn-interrupted": "the local daemon stopped before the agent was ready; once it is, resend with {retry}",
    "stopped": "the agent was stopped",
    "store": "this host could not store the message; free some disk space and run `fleettrio doctor`",
    "too-late": "the answer was dropped because {who} is no longer waiting for it",
    "ttl": "the route to {host} has too many relays; check `fleettrio regions route {host}` and `[regions] ttl`",
    "unroutable": "{who} has no queue on the broker; if {list} shows it and {host} is online, resend with {retry}",
}
"""Reasons for a failed delivery. Failed messages are not retried automatically."""

NO_WAITER: Mapping[str, str] = {
    "answered": "{who} already has an answer",
    "backlog": "the inbox of {who} is full, so a question would not be seen in time; send a message instead",
    "loop": "agents keep asking each other without operator input; a message from the operator resets the count",
    "paused": "{who} is paused until the operator runs `fleettrio resume`",
    "restarted": "the daemon on {host} restarted and lost the question; ask again",
}
"""More specific explanations of `no-waiter` and `too-late`, keyed by the row's detail."""

REFUSALS: Mapping[str, str] = {
    "conflict": "a different message with the same id is stored there, so one of them was altered",
    "crash-suspect": "the daemon crashed twice on this message and dead-lettered it; run `fleettrio dlq list` there",
    "expired": "the message expired before it arrived",
    "future": "the timestamp is in the future, so one of the clocks is wrong; run `fleettrio doctor` on both hosts",
    "host-revoked": "the fleet's owner revoked {host}",
    "internal-error": "internal error; run `fleettrio logs` on {host}",
    "invalid-files": "its list of attachments is invalid; check that both hosts run the same version",
    "malformed": "the message is too large or malformed; compare both hosts' `[limits] body_bytes` and versions",
    "not-an-agent": "only agents can be stopped, not a host's operator or daemon",
    "not-a-person": "only an operator can resume, or pause a host or the whole fleet",
    "not-encrypted": "it was unencrypted, which {host} does not accept from this host; send a new message",
    "not-stopped": "{who} may still be running; stop it again",
    "not-party": "the request concerns a message between other parties",
    "recipient-gone": "{who} no longer exists",
    "too-many": "too many pauses are active; run `fleettrio resume --all` on {host}",
    "undecryptable": "its key was probably retired before the message arrived; once `fleettrio host list` shows the "
    "same revision here and on {host}, resend with {retry}",
    "unknown-kind": "this message kind is not supported there; update fleettrio on {host}",
    "version": "the message uses a newer protocol version; update fleettrio on {host}",
    "wrong-host": "the message does not come from the host that it names",
    "wrong-recipient": "{who} is not subscribed to that routing key",
}
"""Reasons for a refusal by the recipient's host. `why_refused` handles trust failures and missing grants."""

HELD: Mapping[str, str] = {
    "claim": "the claim has not been granted to any recipient yet",
    "loop": "the messages look like a loop; to continue, run `fleettrio resume {id}` on {host}",
    "not-ready": "it cannot be delivered yet",
    "paused": "delivery is paused; `fleettrio status` on {host} shows who paused it and how to resume",
    "restored": "it may have been cancelled before a restore; to release it, run `fleettrio resume @{host}` on {host}",
    "screen": "delivery is blocked; run `fleettrio doctor` on {host}",
    "look": "the worktree is being checked for changes",
}
"""Reasons for holding a message although its recipient could accept it."""

UNCONFIRMED: Mapping[str, str] = {
    "crashed": "the daemon stopped during delivery",
    "deliveries": "its client disconnected each time that it fetched it, so the message may be crashing it",
    "host-removed": "its host or this one was revoked or removed from the fleet before an outcome was reported",
    "ledger-lost": "a store was restored, or the machine replaced, so the message may have been delivered earlier",
    "mid-turn": "it was typed while the agent was working",
    "not-observed": "the agent was not seen to start a turn",
    "offered": "the client fetched it but did not acknowledge it",
    "session-ended": "the agent's session ended before that was confirmed",
}
"""Reasons why a delivery could not be confirmed. Such messages are never resent automatically."""

UNKNOWN: Mapping[str, str] = {
    "broker-rebuilt": "the broker was rebuilt without its messages, so it was probably lost",
    "delivery-limit": "the broker's redelivery limit was reached, so it was probably not delivered",
    "expired": "it expired at the broker, so it was probably not delivered",
    "gateway-restarted": "the local daemon stopped before the broker confirmed it",
    "no-confirm": "the broker did not confirm it",
    "no-receipt": "{host} has not reported on it",
    "other-copy": "one attempt failed and another may have arrived, so do not send a new message",
    "overflow": "the broker dropped it because the queue of {who} was full, so it was probably not delivered",
    # No tool can retry under the same id, and a new broadcast would reach some recipients twice.
    "partly": f"a broker queue was full, so some recipients may have missed it; resend with {_COMMANDS['retry']}",
    "queue-unavailable": "the queue of {who} is on a broker node that is down, so it was probably not stored",
}
"""Reasons why the outcome is not known yet."""

ENDED: Mapping[str, str] = {
    "drained": "read by {who}",
    "expired": "not delivered to {who} in time",
    "recalled": "not delivered to {who}",
    "superseded": "replaced by a later message before delivery to {who}",
    "failed": "not delivered to {who}",
    "ready": "{who} is running and accepts messages",
    "done": "done",
}
"""Default explanation of each terminal state."""

NOT_GRANTED = "not-authorised"
REVOKED = (
    "the fleet owner revoked this host's key; to rejoin, ask the owner for `fleettrio invite HOST --replace`."
    " If the whole host was revoked, it needs a new host id and a new FLEETTRIO_HOME"
)
"""The only advice to give a revoked host: importing a fleet file would not help."""


def reason_text(
    table: Mapping[str, str],
    reason: str,
    detail: str,
    *,
    who: str = "",
    host: str = "",
    short: str = "",
    tools: bool = False,
    is_pooled: bool = False,
    kind: str = Kind.SEND,
) -> str:
    """Explain `reason` using `table`, and append `detail`.

    A suffix, as in `spawn: no profile`, is ignored for the look-up. With `tools`, advice names MCP tools. A pool
    task cannot be resent under its id. The message's `kind` tells which command sent it, and so its options.
    """
    template = table.get(reason) or table.get(reason.partition(":")[0].partition("(")[0])
    if not template:
        return f"{reason}: {detail}" if detail else reason
    forms = _TOOLS if tools else _FOR_POOL if is_pooled else _COMMANDS
    actions = {name: action.format(id=short) for name, action in forms.items()}
    if kind != Kind.SEND:
        actions["queue"] = ""
    if kind in LIVE_KINDS or kind == Kind.PAUSE:
        actions["retry"] = "the same call" if tools else "the same command"
    text = template.format(who=who, host=host, id=short, **actions)
    return f"{text} ({detail})" if detail else text


def why_refused(row: SentRow, recipient: str, gateway: Gateway, *, tools: bool = False) -> str:
    """Explain why the recipient's host refused a message, and how to fix it."""
    reason = refusal_of(row)
    if reason == NOT_GRANTED:
        return _not_granted(row, gateway)
    if reason in TRUST_REASONS:
        return f"{reason}{f' ({row.detail})' if row.detail else ''}. {_trust_fix(reason, row)}"
    host, short, pool = refused_by(row), short_id(row.msg_id), bool(row.pool)
    return reason_text(
        REFUSALS, reason, row.detail, who=recipient, host=host, short=short, tools=tools, is_pooled=pool, kind=row.kind
    )


def refused_by(row: SentRow) -> str:
    """Return the host that refused a message: the recipient's, or a relay on the way."""
    relay = row.reason.partition(" at ")[2]
    return relay if row.said_by is Source.REPORT and is_name(relay) else row.to_host


def refusal_of(row: SentRow) -> str:
    """Return the reason code of a remote refusal, or an empty string if the message was not refused."""
    return refusal_reason(row.reason) if row.reason.startswith(REFUSED) else ""


def _not_granted(row: SentRow, gateway: Gateway) -> str:
    """Name the missing grant and the command that adds it."""
    me, grant = gateway.settings.me.host, grant_for(row.kind)
    if row.detail.startswith(OPERATOR_ONLY) and is_name(profile := row.detail.removeprefix(OPERATOR_ONLY)):
        return f"{row.detail}; {builtin_advice(profile, row.to_host, me)}"
    if row.kind == Kind.SPAWN and (named := re.search(r"(spawn|manage):[a-z0-9-]+", row.detail)):
        grant = named[0]
    elif row.kind == Kind.SPAWN and (named := re.match(r"spawn ([a-z0-9-]+)", row.about)):
        grant = f"spawn:{named[1]}"
    problem = row.detail.replace(grant_for(row.kind), grant) or f"{me} was not granted {grant}"
    return f"{problem}; on the owner's host: `fleettrio host grant {me} {grant}`"


def _trust_fix(reason: str, row: SentRow) -> str:
    host = refused_by(row)
    match reason:
        case "unknown-host" | "key-generation":
            return f"Run `fleettrio host export` here, then `fleettrio host import FILE` on {host}"
        case "wrong-fleet":
            return f"The two hosts belong to different fleets: compare `fleettrio host list` here and on {host}"
        case "revoked":
            return REVOKED[0].upper() + REVOKED[1:]
        case _:
            return f"Compare the keys: `fleettrio host list` here and on {host}"
