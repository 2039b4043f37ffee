"""Delivery order, redelivery, prefetch, delivery tags and browsing with `basic.get`."""

from tests.integration.broker.contract.context import Context
from tests.integration.broker.contract.scenarios.queues import declare_dlq, dlx_queue, queue


async def backlog_is_delivered_in_order_before_new_messages(ctx: Context) -> None:
    alpha = await ctx.session("alpha")
    await alpha.declare(queue())
    await alpha.send("1", "2", "3", to="inbox")
    await alpha.consume("inbox")
    await alpha.send("4", "5", to="inbox")
    await alpha.receive("inbox", 5)
    await alpha.record_no_more("inbox")


async def unacked_messages_are_redelivered_first_after_connection_loss(ctx: Context) -> None:
    alpha, beta = await ctx.session("alpha", lossy=True), await ctx.session("beta")
    await beta.declare(queue())
    await beta.send("1", "2", "3", "4", "5", to="inbox")
    await alpha.consume("inbox", prefetch=3)
    await alpha.receive("inbox", 3)
    await alpha.lose()
    await beta.wait_for_count("inbox", 5)
    await beta.consume("inbox")
    await beta.receive("inbox", 5)


async def acked_message_is_not_redelivered(ctx: Context) -> None:
    alpha, beta = await ctx.session("alpha"), await ctx.session("beta")
    await alpha.declare(queue())
    await alpha.send("1", "2", "3", to="inbox")
    await alpha.consume("inbox")
    got = await alpha.receive("inbox", 3)
    alpha.session.ack(got[0].tag)
    alpha.session.ack(got[2].tag)
    await alpha.close()
    await beta.wait_for_count("inbox", 1)
    await beta.consume("inbox")
    await beta.receive("inbox")


async def requeued_message_keeps_its_position(ctx: Context) -> None:
    alpha = await ctx.session("alpha")
    await alpha.declare(queue())
    await alpha.send("1", "2", "3", "4", "5", to="inbox")
    await alpha.consume("inbox", prefetch=4)
    got = await alpha.receive("inbox", 4)
    await alpha.session.stop_consuming("inbox", requeue=[got[3].tag, got[1].tag])
    await alpha.wait_for_count("inbox", 3)
    await alpha.consume("inbox")
    await alpha.receive("inbox", 3)
    alpha.session.ack(got[0].tag)
    await alpha.record_no_more("inbox")


async def requeue_into_full_drop_head_queue_drops_the_oldest(ctx: Context) -> None:
    alpha = await ctx.session("alpha")
    await declare_dlq(alpha)
    await alpha.declare(dlx_queue(max_length=2, overflow="drop-head"))
    await alpha.send("1", "2", to="inbox")
    await alpha.browse("inbox")
    await alpha.send("3", to="inbox")
    await alpha.session.release("inbox")
    await alpha.wait_for_count("dead", 1)
    await alpha.browse_dead("dead")
    await alpha.browse("inbox")


async def saturated_consumer_rejoins_the_rotation_last(ctx: Context) -> None:
    alpha, beta = await ctx.session("alpha"), await ctx.session("beta")
    await alpha.declare(queue())
    await alpha.consume("inbox", prefetch=1, exclusive=False)
    await beta.consume("inbox", prefetch=5, exclusive=False)
    await alpha.send("1", "2", "3", to="inbox")
    (got,) = await alpha.receive("inbox")
    await beta.receive("inbox", 2)
    alpha.session.ack(got.tag)
    await alpha.wait_idle()
    await alpha.send("4", "5", to="inbox")
    await beta.receive("inbox")
    await alpha.receive("inbox")


async def requeued_message_goes_to_another_consumer(ctx: Context) -> None:
    alpha, beta = await ctx.session("alpha"), await ctx.session("beta")
    await alpha.declare(queue())
    await alpha.consume("inbox", prefetch=2, exclusive=False)
    await alpha.send("1", "2", to="inbox")
    got = await alpha.receive("inbox", 2)
    await beta.consume("inbox", exclusive=False)
    await alpha.session.stop_consuming("inbox", requeue=[each.tag for each in got])
    await beta.receive("inbox", 2)


async def consumers_are_served_round_robin(ctx: Context) -> None:
    alpha, beta = await ctx.session("alpha"), await ctx.session("beta")
    await alpha.declare(queue())
    await alpha.consume("inbox", exclusive=False)
    await beta.consume("inbox", exclusive=False)
    for number in range(4):
        await alpha.send(f"{number}", to="inbox")
    await alpha.receive("inbox", 2)
    await beta.receive("inbox", 2)


async def prefetch_limits_unacked_deliveries(ctx: Context) -> None:
    alpha = await ctx.session("alpha")
    await alpha.declare(queue())
    await alpha.send(*[f"{number}" for number in range(6)], to="inbox")
    await alpha.consume("inbox", prefetch=3)
    got = await alpha.receive("inbox", 3)
    await alpha.record_no_more("inbox")
    await alpha.count("inbox")
    alpha.session.ack(got[1].tag)
    await alpha.receive("inbox")
    await alpha.record_no_more("inbox")
    alpha.session.reject(got[0].tag)
    await alpha.receive("inbox")
    await alpha.count("inbox")


async def each_consumer_has_its_own_prefetch(ctx: Context) -> None:
    alpha = await ctx.session("alpha")
    await alpha.declare(queue("a"), queue("b"))
    await alpha.consume("a", prefetch=1)
    await alpha.consume("b", prefetch=2)
    await alpha.send("a1", "a2", "a3", to="a")
    await alpha.send("b1", "b2", "b3", to="b")
    await alpha.receive("a", 1)
    await alpha.receive("b", 2)
    await alpha.record_no_more("a", "b")
    await alpha.count("a")
    await alpha.count("b")


async def saturated_consumer_is_skipped(ctx: Context) -> None:
    alpha, beta = await ctx.session("alpha"), await ctx.session("beta")
    await alpha.declare(queue())
    await alpha.consume("inbox", prefetch=1, exclusive=False)
    await beta.consume("inbox", prefetch=5, exclusive=False)
    await alpha.send("1", "2", "3", "4", to="inbox")
    await alpha.receive("inbox", 1)
    await beta.receive("inbox", 3)


async def unknown_tag_closes_the_channel_and_requeues(ctx: Context) -> None:
    alpha = await ctx.session("alpha")
    await alpha.declare(queue(), queue("other"))
    await alpha.consume("inbox")
    await alpha.consume("other")
    await alpha.send("1", "2", to="inbox")
    got = await alpha.receive("inbox", 2)
    alpha.session.ack(got[0].tag)
    alpha.session.ack(got[0].tag)
    await alpha.record_event()
    await alpha.wait_for_count("inbox", 1)
    await alpha.consume("inbox")
    await alpha.receive("inbox")
    await alpha.send("others go on", to="other")
    await alpha.receive("other")


async def deliveries_can_be_settled_after_cancel(ctx: Context) -> None:
    alpha = await ctx.session("alpha")
    await declare_dlq(alpha)
    await alpha.declare(dlx_queue())
    await alpha.send("1", "2", "3", to="inbox")
    await alpha.consume("inbox", prefetch=2)
    got = await alpha.receive("inbox", 2)
    await alpha.session.stop_consuming("inbox")
    await alpha.count("inbox")
    alpha.session.ack(got[0].tag)
    alpha.session.reject(got[1].tag)
    await alpha.wait_for_count("dead", 1)
    await alpha.count("inbox")
    await alpha.browse_dead("dead")


async def ack_after_cancel_triggers_no_delivery(ctx: Context) -> None:
    alpha = await ctx.session("alpha")
    await alpha.declare(queue())
    await alpha.send("1", "2", to="inbox")
    await alpha.consume("inbox", prefetch=1)
    (got,) = await alpha.receive("inbox")
    await alpha.session.stop_consuming("inbox")
    alpha.session.ack(got.tag)
    await alpha.record_no_more("inbox")
    await alpha.count("inbox")


async def browsing_starts_at_the_head_and_requeues_in_order(ctx: Context) -> None:
    alpha = await ctx.session("alpha")
    await alpha.declare(queue())
    await alpha.send("1", "2", "3", to="inbox")
    got = await alpha.browse("inbox")
    await alpha.count("inbox")
    alpha.session.ack(got[1].tag)
    await alpha.session.release("inbox")
    await alpha.browse("inbox")


async def browsing_ignores_exclusive_consumers_and_prefetch(ctx: Context) -> None:
    alpha, beta = await ctx.session("alpha"), await ctx.session("beta")
    await alpha.declare(queue())
    await alpha.consume("inbox", prefetch=1)
    await alpha.send("1", "2", "3", to="inbox")
    await alpha.receive("inbox")
    await alpha.wait_for_count("inbox", 2)
    await beta.browse("inbox")
    await beta.session.release("inbox")
    await beta.wait_for_count("inbox", 2)


async def released_messages_go_to_a_waiting_consumer(ctx: Context) -> None:
    alpha, beta = await ctx.session("alpha"), await ctx.session("beta")
    await alpha.declare(queue())
    await alpha.send("1", "2", to="inbox")
    await beta.browse("inbox")
    await alpha.consume("inbox")
    await alpha.record_no_more("inbox")
    await beta.session.release("inbox")
    await alpha.receive("inbox", 2)


async def headers_arrive_unchanged(ctx: Context) -> None:
    alpha = await ctx.session("alpha")
    await alpha.declare(queue())
    headers: dict[str, bytes | str] = {
        "fleet": bytes(range(256)), "sig": b"s" * 64, "proof": b"\0\1", "hop": b"h", "fleet-id": "dev", "kind": "SEND",
    }  # fmt: skip
    await alpha.publish(alpha.message("hello", to="inbox", headers=headers))
    (got,) = await alpha.browse("inbox")
    fields = got.headers
    ctx.record([str(fields.fleet == bytes(range(256))), str(fields.sig), str(fields.proof), str(fields.hop)])
    ctx.record(fields.fleet_id, fields.has_cc, fields.problem)
