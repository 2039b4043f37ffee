"""Publish results (confirms, returns and nacks) and queue overflow."""

from fleettrio.core.model.topology import Binding, Exchange
from tests.integration.broker.contract.context import Context
from tests.integration.broker.contract.scenarios.queues import declare_dlq, dlx_queue, queue, rejecting_queue


async def routed_message_is_confirmed_and_delivered(ctx: Context) -> None:
    alpha = await ctx.session("alpha")
    await alpha.declare(queue())
    await alpha.send("hello", to="inbox")
    await alpha.consume("inbox")
    await alpha.receive("inbox")


async def return_precedes_confirm(ctx: Context) -> None:
    async with ctx.raw() as raw:
        ctx.record(await raw.publish("", "nobody", mandatory=True))
        ctx.record(await raw.publish("amq.topic", "nobody", mandatory=True))


async def unroutable_message_without_mandatory_is_confirmed(ctx: Context) -> None:
    alpha = await ctx.session("alpha")
    await alpha.publish(alpha.message("lost", to="nobody", mandatory=False))
    async with ctx.raw() as raw:
        ctx.record(await raw.publish("amq.topic", "nobody"))


async def results_of_a_burst_match_their_messages(ctx: Context) -> None:
    alpha = await ctx.session("alpha")
    await alpha.declare(queue())
    burst = [alpha.message(f"{n}", to="inbox" if n % 3 else "nobody") for n in range(12)]
    await alpha.publish(*burst)
    await alpha.wait_for_count("inbox", 8)


async def publish_to_missing_exchange_ends_the_session(ctx: Context) -> None:
    alpha = await ctx.session("alpha")
    await alpha.publish(alpha.message("lost", to="inbox", exchange="nowhere"))
    await alpha.record_loss()
    async with ctx.raw() as raw:
        ctx.record(await raw.publish("nowhere", "key"))


async def publish_after_channel_error_has_unknown_result(ctx: Context) -> None:
    alpha = await ctx.session("alpha")
    await alpha.declare(queue())
    await alpha.publish(alpha.message("lost", to="inbox", exchange="nowhere"), alpha.message("behind it", to="inbox"))
    beta = await ctx.session("beta")
    await beta.count("inbox")


async def full_queue_nacks(ctx: Context) -> None:
    alpha = await ctx.session("alpha")
    await alpha.declare(rejecting_queue(max_length=2))
    await alpha.send("1", "2", "3", to="inbox")
    await alpha.count("inbox")


async def byte_limit_nacks_only_messages_that_do_not_fit(ctx: Context) -> None:
    alpha = await ctx.session("alpha")
    await alpha.declare(rejecting_queue(max_length_bytes=10))
    await alpha.send("12345678", to="inbox")
    await alpha.send("123", to="inbox")
    await alpha.send("12", to="inbox")
    await alpha.send("1", to="inbox")


async def one_full_queue_nacks_while_others_keep_their_copy(ctx: Context) -> None:
    alpha = await ctx.session("alpha")
    await alpha.declare(
        Exchange("all", "fanout"),
        queue("first"), rejecting_queue("full", max_length=1), queue("last"),
        *[Binding(name, "all", "") for name in ("first", "full", "last")],
    )  # fmt: skip
    await alpha.send("fills", to="full")
    await alpha.send("to all", to="", exchange="all")
    for name in ("first", "full", "last"):
        await alpha.wait_for_count(name, 1)
    await alpha.consume("last")
    await alpha.receive("last")


async def nacked_message_is_not_returned(ctx: Context) -> None:
    alpha = await ctx.session("alpha")
    await alpha.declare(rejecting_queue(max_length=1))
    async with ctx.raw() as raw:
        ctx.record(await raw.publish("", "inbox", mandatory=True))
        ctx.record(await raw.publish("", "inbox", mandatory=True))


async def only_ready_messages_count_against_the_limit(ctx: Context) -> None:
    alpha = await ctx.session("alpha")
    await alpha.declare(rejecting_queue(max_length=1))
    await alpha.consume("inbox")
    await alpha.send("in hand", to="inbox")
    await alpha.receive("inbox")
    await alpha.session.stop_consuming("inbox")
    await alpha.send("waits", "too much", to="inbox")


async def fetching_the_head_frees_queue_capacity(ctx: Context) -> None:
    alpha = await ctx.session("alpha")
    await alpha.declare(rejecting_queue(max_length=1))
    await alpha.send("1", "too much", to="inbox")
    (head,) = await alpha.browse("inbox")
    await alpha.send("2", to="inbox")
    alpha.session.ack(head.tag)
    await alpha.session.release("inbox")
    await alpha.count("inbox")


async def requeue_may_exceed_the_limit(ctx: Context) -> None:
    alpha = await ctx.session("alpha")
    await alpha.declare(rejecting_queue(max_length=1))
    await alpha.send("1", to="inbox")
    await alpha.browse("inbox")
    await alpha.send("2", to="inbox")
    await alpha.session.release("inbox")
    await alpha.wait_for_count("inbox", 2)
    await alpha.send("3", to="inbox")


async def zero_length_queue_nacks_despite_a_consumer(ctx: Context) -> None:
    alpha = await ctx.session("alpha")
    await alpha.declare(rejecting_queue(max_length=0))
    await alpha.consume("inbox")
    await alpha.send("hello", to="inbox")
    await alpha.record_no_more("inbox")


async def nacked_message_is_not_dead_lettered(ctx: Context) -> None:
    alpha = await ctx.session("alpha")
    await declare_dlq(alpha)
    await alpha.declare(dlx_queue(overflow="reject-publish", max_length=1))
    await alpha.send("1", "2", to="inbox")
    await alpha.wait_idle()
    await alpha.count("dead")


async def drop_head_dead_letters_the_oldest_message(ctx: Context) -> None:
    alpha = await ctx.session("alpha")
    await declare_dlq(alpha)
    await alpha.declare(dlx_queue(overflow="drop-head", max_length=2))
    await alpha.send("1", "2", "3", "4", to="inbox")
    await alpha.wait_for_count("dead", 2)
    await alpha.browse_dead("dead")
    await alpha.browse("inbox")


async def drop_head_is_the_default_overflow(ctx: Context) -> None:
    alpha = await ctx.session("alpha")
    await alpha.declare(queue(max_length=1))
    await alpha.send("1", "2", to="inbox")
    await alpha.browse("inbox")


async def drop_head_drops_until_within_the_byte_limit(ctx: Context) -> None:
    alpha = await ctx.session("alpha")
    await declare_dlq(alpha)
    await alpha.declare(dlx_queue(overflow="drop-head", max_length_bytes=10))
    await alpha.send("1234", "5678", to="inbox")
    await alpha.send("123456789", to="inbox")
    await alpha.wait_for_count("dead", 2)
    await alpha.browse_dead("dead")
    await alpha.send("this is larger than the queue", to="inbox")
    await alpha.wait_for_count("inbox", 0)
    await alpha.wait_for_count("dead", 4)
