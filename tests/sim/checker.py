"""Check a `History` against the guarantees in docs/guarantees.md.

The checker duplicates none of the core's logic. It compares the statuses that senders saw with the messages that agents
and clients really received.
"""

import dataclasses
import functools
import math
from collections import Counter, defaultdict

from tests.sim.history import (
    REVOKED,
    TRANSFER_S,
    History,
    Injection,
    Message,
    PulledMessage,
    Question,
    Status,
)
from tests.sim.tiers import Tier

TERMINAL = frozenset({"injected", "drained", "unconfirmed", "failed", "expired", "recalled", "superseded"})
NOT_DELIVERED = frozenset({"failed", "expired", "recalled", "superseded"})
ACCEPTED = frozenset({"confirmed", "held", "injected", "unconfirmed", "drained"})
"""States returned by a send call when the broker, or a recipient on the same host, has the message."""
DEFERRED = frozenset({"queued", "scheduled"})
UNDECRYPTABLE = "refused: undecryptable"
RECIPIENT_GONE = "recipient-gone"
LEDGER_LOST = "ledger-lost"
DELIVERY_S = 60.0
"""Long enough to deliver every queued message once faults have stopped."""
MAX_SKEW_S = 25.0
"""An upper bound on the difference between two clocks in tiers B and C."""
RECEIPT_S = 80.0
"""Long enough for a sender to learn of a delivery."""
POLL_S = 120.0
"""How long a host waits for confirmation of a polled message before it reports `unconfirmed`."""


class Exemptions(Counter[str]):
    """How many messages each exemption removed from a check, by `check: exemption`."""

    def apply(self, check: str, **conditions: object) -> bool:
        """Return whether any condition exempts a message from `check`, and count the first that does."""
        name = next((name for name, holds in conditions.items() if holds), None)
        if name:
            self[f"{check}: {name.replace('_', ' ')}"] += 1
        return name is not None


def find_violations(history: History, exempt: Exemptions | None = None) -> list[str]:
    """Describe every violated guarantee, and add to `exempt`. Call this only after all deadlines have passed."""
    exempt = Exemptions() if exempt is None else exempt
    statuses_of: dict[tuple[str, str], list[Status]] = defaultdict(list)
    injections_of: dict[tuple[int, str], list[Injection]] = defaultdict(list)
    pulls_of: dict[tuple[int, str], list[PulledMessage]] = defaultdict(list)
    for status in history.statuses:
        statuses_of[status.msg_id, status.gid].append(status)
    for entry in history.injections:
        injections_of[entry.number, entry.agent.gid].append(entry)
    for pull in history.pulls:
        pulls_of[pull.number, pull.client.gid].append(pull)
    deliveries = [(t.number, t.agent) for t in history.injections] + [(h.number, h.client) for h in history.pulls]
    violations = [
        f"P4 #{number} reached {party.address} but was never sent there"
        for number, party in deliveries
        if (number, party.gid) not in history.messages and (number, party.gid) not in history.exempt
    ]
    for number, party in dict.fromkeys(deliveries):
        if message := history.find(number, party):
            key = number, party.gid
            copy = dataclasses.replace(message, to=party)  # a pool task may have gone to another member since
            violations += _check_duplicates(copy, injections_of[key], pulls_of[key], history, exempt)
    for key, message in history.messages.items():
        statuses = statuses_of[message.msg_id, message.row_gid]
        injections = injections_of[key]
        pulls = pulls_of[key]
        was_delivered = bool(injections or pulls)
        violations += [f"P1 {problem}" for problem in _check_success_is_true(message, statuses, history)]
        exemption = history.exempt.get(key)
        if exemption not in (None, REVOKED):
            exempt[f"any outcome: {exemption}"] += 1
            continue
        violations += [f"P1 {one}" for one in _check_failure_is_final(message, statuses, history)]
        if history.tier < Tier.B:
            continue
        problems = [
            *_check_one_outcome(message, statuses, was_delivered, history, exempt),
            *_check_no_false_failure(message, statuses, injections, pulls),
        ]
        if not exempt.apply("progress", revoked_host=exemption):
            problems += _check_not_refused(message, statuses, history, exempt)
            problems += _check_not_lost(message, statuses, was_delivered, history, exempt)
            problems += _check_reported_in_time(message, statuses, injections, pulls, history, exempt)
        violations += [f"P1 {problem}" for problem in problems]
    for question in history.questions.values():
        violations += [
            f"question: {problem}"
            for problem in _check_question(question, statuses_of[question.msg_id, question.to.gid], history)
        ]
    violations += [f"presence: {problem}" for problem in history.presence_violations]
    if history.tier >= Tier.B:
        violations += [f"P7 {problem}" for problem in _check_order(history, exempt)]
    return violations


def _check_success_is_true(message: Message, statuses: list[Status], history: History) -> list[str]:
    """Check each report that a message was injected, drained or answered."""
    delivered_at = min(history.delivery_times(message), default=math.inf)
    violations = []
    if any(status.state == "injected" and status.at < delivered_at for status in statuses):
        violations.append(f"{message.name} was reported as injected although it had not reached the agent")
    if any(status.state == "drained" for status in statuses) and message.key not in history.confirmed:
        violations.append(f"{message.name} is reported as drained but no client confirmed it")
    if any(status.is_answered for status in statuses) and not any(one.re == message.msg_id for one in history.statuses):
        violations.append(f"{message.name} is reported as answered but no reply was sent")
    return violations


def _may_have_lost_receipt(message: Message, history: History) -> bool:
    """Another fleet's host is never queried, so nothing replaces a receipt that it loses with its store."""
    if message.kind == "COORD" and history.had_fault("lost store", message.to.host, since=message.sent_at):
        return True
    return history.had_fault("lost receipt", (message.to.host, message.sender.host), since=message.sent_at)


def _check_one_outcome(
    message: Message, statuses: list[Status], was_delivered: bool, history: History, exempt: Exemptions
) -> list[str]:
    """Check that an accepted message has exactly one terminal status, and that the status is true."""
    name = message.name
    if not statuses:
        if message.send_state not in ("", "refused"):
            return [f"{name} was accepted but has no status"]
        if not was_delivered or exempt.apply("one outcome", unlisted_member=message.is_unlisted):
            return []
        return [f"{name} was delivered but never accepted"]
    last = statuses[-1].state
    if exempt.apply("one outcome", other_fleet=message.kind == "COORD" and last == "unknown"):
        # Another lead's host is never queried. It sends a receipt if it has the message (see
        # `_check_reported_in_time`), but the message may not have reached it.
        return []
    if last not in TERMINAL and message.key not in history.exempt:
        return [f"{name} has no terminal status: it is still {last} ({statuses[-1].reason})"]
    violations = []
    if last in NOT_DELIVERED and was_delivered:
        violations.append(f"{name} is reported as {last} ({statuses[-1].reason}) but was delivered")
    # A reply counts as `injected`, and may overtake the receipt.
    same = {"drained": "injected"} if any(status.is_answered for status in statuses) else {}
    by_peer = [same.get(status.state, status.state) for status in statuses if _is_final(status, message)]
    changes = [state for state, before in zip(by_peer, ["", *by_peer], strict=False) if state != before]
    if len(changes) > 1 and changes != ["unconfirmed", "injected"]:
        violations.append(f"{name} had more than one outcome: {' then '.join(changes)}")
    reasons = [status.reason for status in statuses]
    if LEDGER_LOST in reasons and not message.retries:
        violations += [
            f"{name} may have been delivered by a lost store, but is then reported as {status.state} ({status.reason})"
            for status in statuses[reasons.index(LEDGER_LOST) :]
            if status.state in NOT_DELIVERED and (status.source != "peer" or status.reason.startswith("refused"))
        ]
    return violations


def _is_final(status: Status, message: Message) -> bool:
    """Return whether the recipient's host has decided the outcome. A retry is a new attempt after a refusal."""
    is_retried = status.reason.startswith("refused") and any(status.position < later for _, later in message.retries)
    return status.source == "peer" and status.state in TERMINAL and status.reason != LEDGER_LOST and not is_retried


def _check_not_lost(
    message: Message, statuses: list[Status], was_delivered: bool, history: History, exempt: Exemptions
) -> list[str]:
    """Check that a message accepted by the broker was delivered, if it outlived the faults by long enough."""
    if was_delivered or message.send_state not in ACCEPTED | DEFERRED:
        return []
    last = statuses[-1].state if statuses else "no status"
    if exempt.apply(
        "not lost",
        cancelled=message.was_cancelled,
        superseded=message.was_superseded,
        short_lifetime=message.expires_at <= history.healed_at + (TRANSFER_S if history.has_files else DELIVERY_S),
        explained_by_a_fault=statuses and _is_explained(message, statuses[-1], history),
        dropped=message.number in history.dropped,
        # A COORD cannot be queried, so it ends `unknown` if it is lost with a store, or its `unconfirmed` receipt is.
        other_fleet=message.kind == "COORD"
        and (message.to.is_push or history.had_fault("lost store", message.to.host, since=message.sent_at))
        and last == "unknown"
        and _may_have_lost_receipt(message, history),
    ):
        return []
    return [f"{message.name} was accepted but lost: {last} ({statuses[-1].reason if statuses else ''})"]


def _is_explained(message: Message, status: Status, history: History) -> bool:
    """Return whether a fault of this run accounts for the reason why a message is `failed` or `unconfirmed`."""
    had_fault = functools.partial(history.had_fault, since=message.sent_at)
    to = message.to
    match status.state, status.reason.partition(":")[0]:
        case "unconfirmed", "crashed":
            is_explained = had_fault("exit", to.host)
        case "unconfirmed", "ledger-lost":
            is_explained = history.had_fault("lost store", to.host)
        case "failed", "host-revoked" if message.route == "any":  # it was queued for members that are now cut off
            hosts = {message.sender.host, *message.member_hosts}
            is_explained = any(at <= status.at for host, at in history.revoked_at.items() if host in hosts)
        case _, "host-removed" | "host-revoked":
            is_explained = history.had_fault("untrusted", to.host)
        case "unconfirmed", _:
            is_explained = had_fault("aborted call", to.gid) or had_fault("exit", to.host) or to.gid in history.removed
        case "failed", "refused" | "recipient-gone" | "file-missing" | "file-corrupt" | "files-quota":
            is_explained = True  # `_check_not_refused` and `tests.sim.files.checker` require their causes
        case "failed", "nacked" | "unroutable":
            is_explained = had_fault("rejected", message.msg_id)
        case "failed", "inbox-full":
            is_local = to.host == message.sender.host
            is_explained = had_fault("small inbox", to.host) if is_local else had_fault("rejected", message.msg_id)
        case "failed", "not-fresh":
            is_explained = message.route == "fresh"  # `tests.sim.tasks.fresh` requires its cause
        case "failed", "no-route" | "ttl":
            is_explained = history.had_fault("no route", to.host)
        case "failed", "spawn-failed" | "spawn-interrupted":
            is_explained = to.gid in history.removed or had_fault("exit", message.sender.host)
        case _:
            is_explained = False
    return is_explained


def _check_reported_in_time(
    message: Message,
    statuses: list[Status],
    injections: list[Injection],
    pulls: list[PulledMessage],
    history: History,
    exempt: Exemptions,
) -> list[str]:
    """Check that the sender learns of a delivery without having to wait for the message to expire."""
    is_confirmed = (message.number, message.to.gid) in history.confirmed
    delivery_times = [text.at + (POLL_S if text.is_polled else 0.0) for text in injections] + [
        pull.at
        for pull in pulls[-1:]
        if is_confirmed  # the confirmation of an earlier pull may have been lost
    ]
    reported = [status for status in statuses if status.at <= history.settled_at]
    if (
        not statuses
        or not delivery_times
        or exempt.apply(
            "reported in time",
            late_delivery=min(delivery_times) > history.settled_at - RECEIPT_S,
            lost_receipt=_may_have_lost_receipt(message, history),
        )
    ):
        return []
    if reported and reported[-1].state in TERMINAL:
        return []
    return [f"{message.name} was delivered but is still reported as {reported[-1].state if reported else 'nothing'}"]


def _check_not_refused(message: Message, statuses: list[Status], history: History, exempt: Exemptions) -> list[str]:
    """Check that no valid message is refused."""
    failures = [status.reason for status in statuses if status.state == "failed"]
    refused = [reason for reason in failures if reason.startswith(("refused", RECIPIENT_GONE))]
    if message.to.gid in history.removed:
        refused = [reason for reason in refused if RECIPIENT_GONE not in reason]
    refused = [reason for reason in refused if not reason.startswith(history.explained_refusals.get(message.key, ()))]
    if refused and not exempt.apply(
        "not refused",
        missing_key=history.has_missing_key and all(reason.startswith(UNDECRYPTABLE) for reason in refused),
        untrusted=history.had_fault("untrusted", *message.hosts),
    ):
        return [f"{message.name} was valid but failed with {reason}" for reason in refused]
    return []


def _check_no_false_failure(
    message: Message, statuses: list[Status], injections: list[Injection], pulls: list[PulledMessage]
) -> list[str]:
    """Check that no message is declared undelivered after its delivery."""
    delivery_times = [text.at for text in injections] + [pull.at for pull in pulls]
    if not delivery_times:
        return []
    late = [
        status
        for status in statuses
        if status.state in NOT_DELIVERED and status.changed_at > min(delivery_times) + MAX_SKEW_S
    ]
    return [f"{message.name} was reported as {s.state} ({s.reason}) after its delivery" for s in late]


def _check_failure_is_final(message: Message, statuses: list[Status], history: History) -> list[str]:
    """Check that a message that was ever shown as undelivered is delivered only if its sender then retried it."""
    if not history.was_delivered(message) or (history.tier is Tier.A and history.breaks_an_assumption(message)):
        return []
    delivered_at = min(history.delivery_times(message))
    failures = [
        status
        for status in statuses
        if status.state in NOT_DELIVERED
        and not any(status.position < position and at <= delivered_at for at, position in message.retries)
    ]
    return [f"{message.name} was reported as {s.state} ({s.reason}) while a copy could still arrive" for s in failures]


def _check_order(history: History, exempt: Exemptions) -> list[str]:
    """Check that messages accepted at the first attempt arrive in order, per sender, recipient, kind and `when`.

    Deliveries marked `repeat` are ignored, because the earlier offer determined their position. So are refused
    messages: another copy may be accepted later, and the sender knows that the original failed. A
    queued message that the broker refused is sent again later, and pool tasks, fresh tasks, scheduled sends and awaited
    replies have no order.
    """
    refused = {(s.msg_id, s.gid) for s in history.statuses if s.state == "failed" and s.reason.startswith("refused")}
    refused |= {(s.msg_id, s.gid) for s in history.statuses if s.reason in ("nacked", "unroutable", "other-copy")}
    cut_off = {s.msg_id for s in history.statuses if s.state == "outcome-unknown"}
    first_pulls = [h for h in history.pulls if not h.is_repeat]
    delivered = [
        *((t.number, t.agent.gid) for t in history.injections),
        *((h.number, h.client.gid) for h in first_pulls),
    ]
    last: dict[tuple[str, str, str, str], tuple[tuple[int, int], int]] = {}
    violations = []
    for message in (history.messages[key] for key in dict.fromkeys(delivered) if key in history.messages):
        is_queued = message.route == "queue" and message.send_state == "queued"
        if exempt.apply(
            "order",
            no_outcome=history.exempt.get(message.key) not in (None, REVOKED),
            unconfirmed_send=not (is_queued or message.send_state in ACCEPTED),
            retried=message.retries,
            first_copy_lost=(is_queued or message.was_resent) and message.number in history.dropped,
            refused=(message.msg_id, message.row_gid) in refused,
            unseen_nack=is_queued and message.msg_id in cut_off and history.had_fault("rejected", message.msg_id),
            unordered_route=message.route in ("any", "after", "wait", "fresh"),
        ):
            continue
        stream = (message.sender.address, message.to.address, message.kind + message.route, message.when)
        place = message.accepted_as or (message.number, 0), message.number
        if last.get(stream, place) > place:
            violations.append(f"{message.name} was delivered after #{last[stream][1]}")
        if not history.had_fault("reply copy", message.msg_id):  # a reply to a full inbox may overtake (P7)
            last[stream] = max(last.get(stream, place), place)
    return violations


def _check_question(question: Question, statuses: list[Status], history: History) -> list[str]:
    """Check that a question reaches a terminal status and that the asker gets at most one answer, a genuine one."""
    name = f"?{question.number} of {question.asker.address} to {question.to.address}"
    violations = []
    must_end = history.tier >= Tier.B and question.number not in history.lost_questions
    if must_end and statuses and statuses[-1].state not in TERMINAL:
        violations.append(f"{name} has no terminal status: it is still {statuses[-1].state} ({statuses[-1].reason})")
    if statuses and statuses[-1].is_answered and not question.answers_sent:
        violations.append(f"{name} is reported as answered but no answer was sent")
    if len(question.answers_received) > 1:
        violations.append(f"{name} was answered {len(question.answers_received)} times")
    if unexpected := [text for text in question.answers_received if text not in question.answers_sent]:
        violations.append(f"{name} received {unexpected[0]}, which was never sent to it")
    return violations


def _check_duplicates(
    message: Message, injections: list[Injection], pulls: list[PulledMessage], history: History, exempt: Exemptions
) -> list[str]:
    """Check that a message is injected at most once, and that each redelivery to a pull client is marked `repeat`.

    Each attempt of a pool task counts as a message. Tier A checks each store separately. So do the other tiers if
    a clock was wrong, because a replaced store relies on the clocks to know what it may have delivered (P2).
    """
    hand_outs = history.hand_outs.get((message.msg_id, message.to.gid), ())
    attempts = max(1, min(message.attempts, len(hand_outs)))
    stores = sorted({delivery.store for delivery in (*injections, *pulls)})
    is_per_store = history.tier is Tier.A or (
        len(stores) > 1 and exempt.apply("once across stores", wrong_clock=history.had_fault("skew", *message.hosts))
    )
    violations = []
    for group in [[store] for store in stores] if is_per_store else [stores]:
        if (count := sum(injection.store in group for injection in injections)) > attempts:
            violations.append(f"P2 {message.name} was injected {count} times")
        redeliveries = [pull for pull in pulls if pull.store in group][1:]
        unmarked = [pull for pull in redeliveries if not pull.is_repeat]
        if len(unmarked) >= attempts:
            violations.append(f"P3 {message.name} was redelivered at {unmarked[-1].at:.1f} without the repeat mark")
    return violations
