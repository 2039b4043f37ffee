"""Queue deletion, consumer cancellation, resource alarms and consumer timeouts."""

from tests.integration.broker.contract.context import Context
from tests.integration.broker.contract.scenarios.queues import declare_dlq, dlx_queue, queue

TIMEOUT_MS, CHECK_MS = 2_000, 100


async def if_empty_protects_a_queue_with_messages(ctx: Context) -> None:
    alpha = await ctx.session("alpha")
    await declare_dlq(alpha)
    await alpha.declare(dlx_queue())
    await alpha.send("1", to="inbox")
    await alpha.attempt("delete if empty", alpha.session.delete_queue("inbox"))
    await alpha.attempt("delete", alpha.session.delete_queue("inbox", if_empty=False))
    await alpha.count("inbox")
    await alpha.wait_idle()
    await alpha.count("dead")
    await alpha.send("2", to="inbox")


async def if_empty_ignores_unacked_messages(ctx: Context) -> None:
    alpha, beta = await ctx.session("alpha"), await ctx.session("beta")
    await declare_dlq(alpha)
    await alpha.declare(dlx_queue())
    await alpha.consume("inbox")
    await alpha.send("in hand", "in hand too", to="inbox")
    got = await alpha.receive("inbox", 2)
    await beta.attempt("delete if empty", beta.session.delete_queue("inbox"))
    await alpha.record_event()
    alpha.session.ack(got[0].tag)
    alpha.session.reject(got[1].tag)
    await alpha.wait_idle()
    await alpha.count("dead")
    await alpha.declare(queue())
    await alpha.count("inbox")


async def queue_deletion_cancels_the_consumer_which_can_restart(ctx: Context) -> None:
    alpha, beta = await ctx.session("alpha"), await ctx.session("beta")
    await alpha.declare(queue(), queue("other"))
    await alpha.consume("inbox")
    await alpha.consume("other")
    await beta.attempt("delete", beta.session.delete_queue("inbox"))
    await alpha.record_event()
    await alpha.declare(queue())
    await alpha.consume("inbox")
    await alpha.send("hello", to="inbox")
    await alpha.send("others go on", to="other")
    await alpha.receive("inbox")
    await alpha.receive("other")


async def recreated_queue_does_not_inherit_unacked_messages(ctx: Context) -> None:
    alpha, beta = await ctx.session("alpha"), await ctx.session("beta")
    await alpha.declare(queue())
    await alpha.consume("inbox")
    await alpha.send("old", to="inbox")
    (got,) = await alpha.receive("inbox")
    await beta.attempt("delete", beta.session.delete_queue("inbox"))
    await alpha.record_event()
    await alpha.declare(queue())
    await alpha.send("new", to="inbox")
    alpha.session.ack(got.tag)
    await alpha.consume("inbox")
    await alpha.receive("inbox")
    await alpha.close()
    await beta.wait_for_count("inbox", 1)
    await beta.browse("inbox")


async def queue_deletion_removes_bindings(ctx: Context) -> None:
    alpha = await ctx.session("alpha")
    await declare_dlq(alpha)
    await alpha.session.delete_queue("dead")
    await alpha.declare(queue("dead"))
    await alpha.send("unbound", to="", exchange="dlx")


async def alarm_blocks_only_the_publisher_at_its_next_message(ctx: Context) -> None:
    alpha, beta = await ctx.session("alpha"), await ctx.session("beta")
    await alpha.declare(queue())
    await alpha.consume("inbox")
    await alpha.send("before", to="inbox")
    (got,) = await alpha.receive("inbox")
    await ctx.backend.raise_alarm()
    try:
        stuck = alpha.message("stuck", to="inbox")
        await alpha.wait_until_blocked(stuck)
        alpha.session.ack(got.tag)
        await beta.declare(queue("other"))
        await beta.count("other")
        await alpha.record_no_more("inbox")
    finally:
        await ctx.backend.clear_alarm()
    await alpha.record_event()
    await alpha.record_results(stuck)
    await alpha.receive("inbox")


async def alarm_lets_a_fully_read_message_through(ctx: Context) -> None:
    alpha = await ctx.session("alpha")
    await alpha.declare(queue())
    await ctx.backend.raise_alarm()
    try:
        passed = await alpha.publish_empty_until_blocked("inbox")
        await alpha.record_results(*passed[-1:])
        await alpha.wait_idle()
        alpha.record("all of them arrived", await alpha.session.message_count("inbox") == len(passed))
        stuck = alpha.message("", to="inbox")
        alpha.session.publish([stuck])
        await alpha.wait_idle()
        alpha.record("and no more", await alpha.session.message_count("inbox") == len(passed))
    finally:
        await ctx.backend.clear_alarm()
    await alpha.record_event()
    await alpha.record_results(stuck)


async def consumers_are_not_notified_of_an_alarm(ctx: Context) -> None:
    alpha = await ctx.session("alpha")
    await alpha.declare(queue())
    await alpha.consume("inbox")
    await ctx.backend.raise_alarm()
    try:
        await alpha.record_no_more("inbox")
        alpha.record_event_count()
    finally:
        await ctx.backend.clear_alarm()
    await alpha.wait_idle()
    alpha.record_event_count()
    await alpha.send("after", to="inbox")
    await alpha.receive("inbox")


async def consumer_timeout_closes_the_channel_and_requeues(ctx: Context) -> None:
    await ctx.backend.set_consumer_timeout(TIMEOUT_MS, CHECK_MS)
    try:
        alpha = await ctx.session("alpha")
        await alpha.declare(queue(), queue("other"))
        await alpha.consume("inbox")
        await alpha.consume("other")
        await alpha.send("1", "2", to="inbox")
        got = await alpha.receive("inbox", 2)
        alpha.session.ack(got[1].tag)
        await alpha.record_event()
        await alpha.wait_for_count("inbox", 1)
        await alpha.consume("inbox")
        await alpha.receive("inbox")
        await alpha.send("others go on", to="other")
        await alpha.receive("other")
    finally:
        await ctx.backend.set_consumer_timeout(0, 0)


async def consumer_timeout_ignores_idle_consumers(ctx: Context) -> None:
    await ctx.backend.set_consumer_timeout(TIMEOUT_MS, CHECK_MS)
    try:
        alpha = await ctx.session("alpha")
        await declare_dlq(alpha)
        await alpha.declare(queue(), dlx_queue("clock", message_ttl=TIMEOUT_MS + 5 * CHECK_MS))
        await alpha.consume("inbox")
        await alpha.send("tick", to="clock")
        await alpha.wait_for_count("dead", 1)
        alpha.record_event_count()
        await alpha.send("hello", to="inbox")
        await alpha.receive("inbox")
    finally:
        await ctx.backend.set_consumer_timeout(0, 0)


async def consumer_timeout_requeues_browsed_messages(ctx: Context) -> None:
    await ctx.backend.set_consumer_timeout(TIMEOUT_MS, CHECK_MS)
    try:
        alpha = await ctx.session("alpha")
        await alpha.declare(queue())
        await alpha.send("1", "2", to="inbox")
        (held, *_) = await alpha.browse("inbox")
        await alpha.wait_for_count("inbox", 2)
        alpha.session.ack(held.tag)
        alpha.record_event_count()
        await alpha.session.release("inbox")
        await alpha.browse("inbox")
    finally:
        await ctx.backend.set_consumer_timeout(0, 0)
