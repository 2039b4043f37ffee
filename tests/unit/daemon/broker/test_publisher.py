"""Retries and diagnoses of refused messages, with broker results in orders that a real cluster gives only rarely."""

import pytest
import trio

from fleettrio.daemon.broker.port import PublishResult, PublishStatus, RawPublish, Traffic
from fleettrio.daemon.broker.publisher import (
    DRAIN_LIMIT_S,
    ELECTION_LIMIT_S,
    NO_LEADER,
    RETRY_DELAY_S,
    STALL_LIMIT_S,
    SessionPublisher,
)

BROADCAST = "broadcast.all"


class Channel:
    def __init__(self):
        self.written = []
        self.is_closed = False

    def publish(self, messages):
        self.written += [message.id for message in messages]

    async def call(self, what, method):
        self.is_closed = method == "close"


class ScriptedLink:
    """A connection on which the test decides every result."""

    def __init__(self):
        self.channels, self.results, self.probed, self.losses = [], [], [], []
        self.is_uploading, self.problems = False, {"dead": "its node is down"}
        self.publisher = SessionPublisher(
            self, self.results.extend, self.losses.append, is_quorum=True, probe=self.probe, split=None
        )

    async def open_channel(self, *, on_results, on_closed):
        self.on_results, self.on_closed = on_results, on_closed
        self.channels.append(Channel())
        return self.channels[-1]

    @property
    def traffic(self):
        return Traffic(int(trio.current_time() * 1000), 1000, 0) if self.is_uploading else Traffic(0, 0, 0)

    async def probe(self, queue):
        self.probed.append(queue)
        return self.problems.get(queue, "")

    def publish(self, number, key="a", queue=""):
        self.publisher.publish([RawPublish(number, "fleet.msg", key, key != BROADCAST, True, 0, "", {}, b"", queue)])

    async def answer(self, statuses):
        self.on_results([PublishResult(number, PublishStatus(status)) for number, status in statuses.items()])
        await trio.sleep(1.5 * RETRY_DELAY_S)

    async def close(self, reason):
        self.channels[-1].is_closed = True
        self.on_closed(self.channels[-1], reason)
        await trio.sleep(RETRY_DELAY_S)

    @property
    def reported(self):
        return sorted((result.id, result.status) for result in self.results)


@pytest.fixture
async def link(nursery):
    link = ScriptedLink()
    await link.publisher.start()
    nursery.start_soon(link.publisher.run)
    return link


async def test_nacked_messages_are_retried_once_in_order_ahead_of_new_ones(autojump_clock, link):
    for number in (1, 2, 3):
        link.publish(number)
    await link.answer({2: "nacked", 1: "nacked"})
    link.publish(4)
    await link.answer({3: "nacked"})
    await link.answer({1: "confirmed", 2: "nacked", 3: "unroutable", 4: "confirmed"})
    assert [(each.written, each.is_closed) for each in link.channels] == [([1, 2, 3], True), ([1, 2, 3, 4], False)]
    assert link.reported == [(1, "confirmed"), (2, "nacked"), (3, "nacked"), (4, "confirmed")]


@pytest.mark.parametrize(
    ("first", "second", "retried"), [("a", "a", []), ("a", BROADCAST, []), (BROADCAST, "a", []), ("a", "b", [1])]
)
async def test_message_is_not_retried_behind_a_later_one_for_the_same_queue(
    autojump_clock, link, first, second, retried
):
    link.publish(1, first)
    link.publish(2, second)
    await link.answer({2: "confirmed"})
    await link.answer({1: "nacked"})
    assert link.channels[1].written == retried
    assert ((1, "nacked") in link.reported) == (not retried)


@pytest.mark.parametrize("is_elected", [True, False])
async def test_a_retry_waits_for_an_election_but_not_for_ever(autojump_clock, link, is_elected):
    link.problems["inbox"] = NO_LEADER
    link.publish(1, queue="inbox")
    await link.answer({1: "nacked"})
    await trio.sleep(ELECTION_LIMIT_S / 2)
    assert [each.written for each in link.channels] == [[1]]
    if is_elected:
        link.problems.clear()
    await trio.sleep(RETRY_DELAY_S if is_elected else ELECTION_LIMIT_S / 2)
    assert link.channels[1].written == [1]
    await link.answer({1: "confirmed" if is_elected else "nacked"})
    expected = ("confirmed", "") if is_elected else ("outcome-unknown", "queue-unavailable")
    assert [(result.status, result.detail) for result in link.results] == [expected]


async def test_an_unroutable_message_is_not_blamed_on_an_election(autojump_clock, link):
    link.problems["inbox"] = NO_LEADER
    link.publish(1, queue="inbox")
    await link.answer({1: "unroutable"})
    assert link.reported == [(1, "unroutable")]


async def test_unanswered_message_ends_the_retry_and_releases_new_messages(autojump_clock, link):
    link.publish(1)
    link.publish(2, "b")
    await link.answer({1: "nacked"})
    link.publish(3)
    await trio.sleep(DRAIN_LIMIT_S)
    assert ([each.written for each in link.channels], link.reported) == ([[1, 2, 3]], [(1, "nacked")])


async def test_every_message_gets_one_result_if_the_session_ends_during_a_retry(autojump_clock, link):
    link.publish(1)
    link.publish(2)
    await link.answer({1: "nacked"})
    link.publish(3)
    link.publisher.stop("lost")
    link.publisher.abandon_pending()
    await link.answer({2: "confirmed"})
    assert link.reported == [(number, "outcome-unknown") for number in (1, 2, 3)]


@pytest.mark.parametrize(
    ("queue", "answers", "status"),
    [
        ("dead", ["unroutable"], "queue-unavailable"),
        ("dead", ["nacked", "unroutable"], "outcome-unknown"),
        ("missing", ["unroutable"], "unroutable"),
        ("full", ["nacked", "nacked"], "nacked"),
    ],
)
async def test_refusals_share_one_check_of_their_queue(autojump_clock, link, queue, answers, status):
    link.publish(1, queue=queue)
    link.publish(2, queue=queue)
    for answer in answers:
        await link.answer({1: answer, 2: answer})
    assert (link.reported, link.probed) == ([(1, status), (2, status)], [queue])


async def test_refused_resend_is_unknown_only_if_its_first_attempt_preceded_the_rejected_message(autojump_clock, link):
    for number in (1, 2, 3):
        link.publish(number)
    await link.close("PRECONDITION_FAILED - too large")
    link.publish(4)
    await link.answer({1: "unroutable"})
    await link.close("PRECONDITION_FAILED - too large")
    await link.answer({3: "unroutable", 4: "confirmed"})
    assert ([each.written for each in link.channels], link.losses) == ([[1, 2, 3], [1, 2], [3, 4]], [])
    assert link.reported == [(1, "outcome-unknown"), (2, "broker-rejected"), (3, "unroutable"), (4, "confirmed")]


async def test_message_is_resent_only_once_after_a_lost_frame(autojump_clock, link):
    link.publish(1)
    await link.close("UNEXPECTED_FRAME - Publish")
    await link.close("UNEXPECTED_FRAME - Publish")
    assert [each.written for each in link.channels] == [[1], [1]]
    assert (link.reported, len(link.losses)) == ([(1, "outcome-unknown")], 1)


@pytest.mark.parametrize("excuse", ["", "alarm", "upload"])
async def test_unanswered_message_ends_the_session_unless_something_explains_it(autojump_clock, link, excuse):
    link.is_uploading = excuse == "upload"
    link.publisher.set_blocked(excuse == "alarm")
    link.publish(1)
    await trio.sleep(2 * STALL_LIMIT_S)
    assert len(link.losses) == (0 if excuse else 1)
