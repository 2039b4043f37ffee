"""Ordering a trace collected from hosts whose clocks disagree."""

import itertools
import random
from typing import Any

import pytest

from fleettrio.daemon.methods.messages.trace import ordered_lines, ordered_messages, to_local_clock
from fleettrio.schema import JournalLine, MessageView
from tests.support.cli.canned import journal, view

TASK, REPLY = "0190a000-0000-7000-8000-00000000000a", "0190a000-0000-7000-8000-00000000000b"


def line(host: str, what: str, msg_id: str, at: int) -> JournalLine:
    return JournalLine(at, what, msg_id, "", "", "", "", "", host)


def sent(msg_id: str, ts: int, sender: str, **more: Any) -> MessageView:
    return view(msg_id=msg_id, ts=ts, sender=sender, host=sender.partition("@")[2], **more)


def test_reply_follows_its_original_regardless_of_clocks() -> None:
    task, reply = sent(TASK, 5_000, "lead@alpha"), sent(REPLY, 1_000, "worker@beta", re=TASK)
    assert ordered_messages([reply, task]) == [task, reply]


def test_entry_on_the_sending_host_precedes_remote_entries() -> None:
    lines = [
        line("alpha", "accepted", TASK, 9_000),
        line("alpha", "injected", TASK, 9_500),
        line("alpha", "waiting", REPLY, 9_700),
        line("beta", "waiting", TASK, 100),
        line("beta", "injected", TASK, 200),
        line("beta", "accepted", REPLY, 300),
    ]
    views = [sent(TASK, 9_000, "lead@alpha"), sent(REPLY, 300, "worker@beta", re=TASK)]
    timeline = [(step.host, step.what, step.msg_id) for step in ordered_lines(lines, views)]
    assert timeline.index(("alpha", "accepted", TASK)) < timeline.index(("beta", "waiting", TASK))
    assert timeline.index(("beta", "accepted", REPLY)) < timeline.index(("alpha", "waiting", REPLY))


def test_merge_keeps_every_entry_and_the_order_of_each_host() -> None:
    rng = random.Random(7)
    lines = [line(f"h{n % 4}", str(n), rng.choice((TASK, REPLY, "")), rng.randrange(1_000)) for n in range(200)]
    ordered = ordered_lines(lines, [sent(TASK, 0, "a@h1"), sent(REPLY, 0, "b@h2", re=TASK)])
    assert sorted(map(id, ordered)) == sorted(map(id, lines))
    for host in ("h0", "h1", "h2", "h3"):
        assert [step for step in ordered if step.host == host] == [step for step in lines if step.host == host]


def test_reply_cycle_loses_no_message() -> None:
    one, other = sent(TASK, 1, "a@h1", re=REPLY), sent(REPLY, 2, "b@h2", re=TASK)
    assert [m.msg_id for m in ordered_messages([other, one])] == [TASK, REPLY]


def test_timestamps_are_corrected_by_known_offsets() -> None:
    remote = view(ts=10_000, at=20_000, sender="a@beta", host="gamma", expires_at=30_000)
    corrected = to_local_clock(remote, {"beta": 1_000, "gamma": -500})
    assert (corrected.ts, corrected.at, corrected.expires_at) == (9_000, 20_500, 29_000)


def relayed(region, route, at):
    return journal(host=region, what="relayed", msg_id=TASK, reason=region, detail=route, at=at)


@pytest.mark.parametrize("responding", [("eu", "world", "us"), ("eu", "us"), ("eu", "world")])
def test_relays_are_in_path_order_regardless_of_clocks(responding):
    views = [sent(TASK, 0, "lead@alpha"), view(TASK, sender="lead@alpha", host="beta", direction="in")]
    for first, *times, last in itertools.permutations(range(len(responding) + 2)):
        hops = [relayed(region, "eu > world > us", at) for region, at in zip(responding, times, strict=True)]
        lines = [line("alpha", "accepted", TASK, first), *hops, line("beta", "waiting", TASK, last)]
        receipt = line("alpha", "held", TASK, first)
        assert ordered_lines([*lines[::-1], receipt], views) == [*lines, receipt]


def test_receipt_that_overtakes_the_confirm_follows_the_arrival():
    views = [sent(TASK, 0, "lead@alpha"), view(TASK, sender="lead@alpha", host="beta", direction="in")]
    accepted, *later = (line("alpha", what, TASK, at) for at, what in enumerate(("accepted", "held", "confirmed")))
    arrival = line("beta", "waiting", TASK, 9)
    assert ordered_lines([accepted, *later, arrival], views) == [accepted, arrival, *later]


def test_retransmission_over_another_route_precedes_the_recipient():
    views = [view(TASK, sender="lead@alpha", host="beta", direction="in")]
    lines = [relayed("eu", "eu > world > us", 8), relayed("eu", "eu > us", 9), relayed("us", "eu > us", 2)]
    lines.append(line("beta", "waiting", TASK, 1))
    assert ordered_lines(lines, views) == lines
