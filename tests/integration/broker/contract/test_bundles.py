"""A session settles, limits and dead-letters the members of a bundle like separate messages, on every backend."""

import msgspec
import pytest
import trio

from fleettrio._accel import pack_bundle
from fleettrio.core.model.topology import DLX, Binding, Exchange, Queue
from tests.integration.broker.contract.backends import RabbitRunner

QUEUE = Queue("inbox", {"x-dead-letter-exchange": DLX})


async def start(ctx, *bundles, to="inbox", status="confirmed"):
    """Publish a bundle for each text, with a member for each of its letters."""
    client = await ctx.session("a")
    await client.declare(Exchange(DLX, "fanout"), QUEUE, Queue("dead", {}), Binding("dead", DLX, ""))
    for text in bundles:
        body = pack_bundle([(b"header", b"sig", b"", letter.encode()) for letter in text])
        message = client.message(body, to=to, headers={"fleet-id": "test"})
        ids = message.id, *(ctx.next_id() for _ in text[1:])
        client.session.publish([msgspec.structs.replace(message, members=ids)])
        results = await client.session.results.receive()
        assert [(result.id, result.status) for result in results] == [(each, status) for each in ids]
    return client


async def expect(client, text):
    got = await client.receive("inbox", len(text))
    assert b"".join(each.body for each in got) == text.encode()
    await client.wait_idle()
    assert client.session.unacked_count("inbox") == len(text)
    return got


def ack(client, deliveries):
    for each in deliveries:
        client.session.ack(each.tag)


async def every_member_gets_a_refusal(ctx):
    await start(ctx, "abc", to="nobody", status="unroutable")


async def one_unsettled_member_keeps_the_bundle(ctx):
    client = await start(ctx, "ab", "cde")
    await client.consume("inbox")
    got = await expect(client, "abcde")
    ack(client, [*got[:4], got[3]])
    await client.session.release("inbox")
    await client.wait_for_count("inbox", 1)
    await client.consume("inbox")
    assert all(each.redelivered for each in await expect(client, "cde"))


async def rejected_member_is_dead_lettered_alone(ctx):
    client = await start(ctx, "abc")
    await client.consume("inbox")
    first, second, third = await expect(client, "abc")
    client.session.reject(second.tag)
    ack(client, [first, third])
    while client.session.unacked_count("inbox"):  # noqa: ASYNC110 - the session sets no event
        await trio.sleep(0.01)
    (letter,) = await client.browse("dead")
    assert (letter.body, letter.headers.fleet, letter.headers.dead) == (b"b", b"header", "rejected inbox")
    assert client.session.results.statistics().current_buffer_used == 0


async def prefetch_counts_members_and_a_pause_keeps_their_order(ctx):
    client = await start(ctx, "abc", "def", "ghijk", "lm")
    await client.send("n", to="inbox")
    await client.consume("inbox", prefetch=4)
    ack(client, await expect(client, "abc"))
    got = await expect(client, "def")
    await client.session.stop_consuming("inbox")
    ack(client, got)
    await expect(client, "")
    await client.consume("inbox", prefetch=4)
    ack(client, await expect(client, "ghijk"))
    await expect(client, "lmn")


async def queue_with_withheld_bundles_is_not_empty(ctx):
    client = await start(ctx, "abc", "def")
    await client.consume("inbox", prefetch=4)
    got = await expect(client, "abc")
    await client.session.stop_consuming("inbox")
    ack(client, got)
    assert not await client.session.delete_queue("inbox")


async def bundles_that_are_under_way_do_not_pass_a_pause(ctx):
    client = await start(ctx, "abc", "def", "ghi")
    await client.consume("inbox", prefetch=1)
    ack(client, await expect(client, "abc"))
    await client.session.stop_consuming("inbox")
    await expect(client, "")
    await client.consume("inbox")
    await expect(client, "defghi")


each_scenario = pytest.mark.parametrize(
    "scenario",
    [
        every_member_gets_a_refusal,
        one_unsettled_member_keeps_the_bundle,
        rejected_member_is_dead_lettered_alone,
        prefetch_counts_members_and_a_pause_keeps_their_order,
        queue_with_withheld_bundles_is_not_empty,
    ],
)


@each_scenario
def test_classic_queue(runner, scenario):
    runner.run(scenario)


@each_scenario
@pytest.mark.needs_rabbitmq("uses quorum queues")
def test_quorum_queue(broker, vhost, scenario):
    RabbitRunner(broker, vhost, "fast", "quorum").run(scenario)


@pytest.mark.parametrize(
    "queue_type", ["classic", pytest.param("quorum", marks=pytest.mark.needs_rabbitmq("uses quorum queues"))]
)
def test_pause_with_bundles_under_way(broker, vhost, queue_type):
    """The model delivers at once, so only RabbitMQ has any under way."""
    RabbitRunner(broker, vhost, "fast", queue_type).run(bundles_that_are_under_way_do_not_pass_a_pause)
