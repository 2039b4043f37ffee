"""Exclusive access and declaration errors: reply codes 403, 404, 405 and 406."""

import msgspec

from fleettrio.core.model.topology import Binding, Exchange, Queue
from tests.integration.broker.contract.context import Context
from tests.integration.broker.contract.scenarios.queues import queue

PRIVATE = Queue("private", {}, durable=False, exclusive=True, auto_delete=True)


async def exclusive_consumer_locks_out_others(ctx: Context) -> None:
    alpha, beta = await ctx.session("alpha"), await ctx.session("beta")
    await alpha.declare(queue())
    await alpha.consume("inbox")
    await beta.try_to_consume("inbox")
    await beta.try_to_consume("inbox", exclusive=False)
    await beta.send("hello", to="inbox")
    await alpha.receive("inbox")


async def exclusive_consume_fails_if_the_queue_has_a_consumer(ctx: Context) -> None:
    alpha, beta = await ctx.session("alpha"), await ctx.session("beta")
    await alpha.declare(queue())
    await alpha.consume("inbox", exclusive=False)
    await beta.try_to_consume("inbox")
    await beta.try_to_consume("inbox", exclusive=False)


async def cancel_releases_the_exclusive_lock(ctx: Context) -> None:
    alpha, beta = await ctx.session("alpha"), await ctx.session("beta")
    await alpha.declare(queue())
    await alpha.consume("inbox")
    await beta.try_to_consume("inbox")
    await alpha.session.stop_consuming("inbox")
    await beta.try_to_consume("inbox")
    await alpha.try_to_consume("inbox")


async def connection_loss_releases_the_exclusive_lock(ctx: Context) -> None:
    alpha, beta = await ctx.session("alpha", lossy=True), await ctx.session("beta")
    await beta.declare(queue())
    await alpha.consume("inbox")
    await beta.try_to_consume("inbox")
    await alpha.lose()
    await beta.wait_until_free("inbox")
    await beta.try_to_consume("inbox")


async def exclusive_queue_is_locked_for_other_connections(ctx: Context) -> None:
    alpha, beta = await ctx.session("alpha"), await ctx.session("beta")
    await alpha.declare(PRIVATE, Binding("private", "amq.topic", "bound"))
    await beta.attempt("declare", beta.declare(PRIVATE))
    await beta.attempt("declare open", beta.declare(msgspec.structs.replace(PRIVATE, exclusive=False)))
    await beta.try_to_consume("private")
    await beta.attempt("count", beta.session.message_count("private"))
    await beta.attempt("get", beta.session.get("private"))
    await beta.attempt("bind", beta.declare(Binding("private", "amq.topic", "key")))
    await beta.attempt("unbind what is not", beta.session.unbind([Binding("private", "amq.topic", "key")]))
    await beta.attempt("unbind", beta.session.unbind([Binding("private", "amq.topic", "bound")]))
    await beta.attempt("delete", beta.session.delete_queue("private"))
    await beta.send("anybody may publish", to="private")
    await alpha.consume("private")
    await alpha.receive("private")


async def shared_queue_cannot_be_redeclared_exclusive(ctx: Context) -> None:
    alpha = await ctx.session("alpha")
    await alpha.declare(msgspec.structs.replace(PRIVATE, exclusive=False))
    await alpha.attempt("declare", alpha.declare(PRIVATE))


async def exclusive_queue_is_deleted_with_its_connection(ctx: Context) -> None:
    alpha, beta = await ctx.session("alpha"), await ctx.session("beta")
    await alpha.declare(PRIVATE)
    await alpha.send("goes with it", to="private")
    await alpha.close()
    await beta.count("private")
    await beta.declare(PRIVATE)
    await beta.count("private")


async def auto_delete_queue_is_deleted_with_its_last_consumer(ctx: Context) -> None:
    alpha, beta = await ctx.session("alpha"), await ctx.session("beta")
    await alpha.declare(msgspec.structs.replace(PRIVATE, exclusive=False))
    await alpha.consume("private", exclusive=False)
    await beta.consume("private", exclusive=False)
    await alpha.session.stop_consuming("private")
    await beta.count("private")
    await beta.session.stop_consuming("private")
    await alpha.count("private")


async def redeclaring_with_different_arguments_fails(ctx: Context) -> None:
    alpha = await ctx.session("alpha")
    await alpha.declare(queue(max_length=5, overflow="reject-publish"))
    for other in (
        queue(max_length=6, overflow="reject-publish"),
        queue(max_length=5),
        queue(max_length=5, overflow="drop-head"),
        queue(max_length=5, overflow="reject-publish", message_ttl=1000),
        queue(max_length=5, overflow="reject-publish", dead_letter_exchange="dlx"),
        msgspec.structs.replace(queue(max_length=5, overflow="reject-publish"), durable=False),
        msgspec.structs.replace(queue(max_length=5, overflow="reject-publish"), auto_delete=True),
    ):
        await alpha.attempt("declare", alpha.declare(other))
    await alpha.attempt("declare again", alpha.declare(queue(max_length=5, overflow="reject-publish")))


async def consumers_survive_a_declaration_mismatch(ctx: Context) -> None:
    alpha = await ctx.session("alpha")
    await alpha.declare(queue())
    await alpha.consume("inbox")
    await alpha.attempt("declare", alpha.declare(queue(max_length=5)))
    await alpha.send("hello", to="inbox")
    await alpha.receive("inbox")


async def existing_exchange_of_another_type_is_accepted(ctx: Context) -> None:
    alpha = await ctx.session("alpha")
    await alpha.declare(Exchange("letters", "topic"))
    await alpha.attempt("look for it", alpha.declare(Exchange("letters", "fanout")))


async def operations_on_missing_queues_and_exchanges(ctx: Context) -> None:
    alpha = await ctx.session("alpha")
    await alpha.count("nowhere")
    await alpha.attempt("delete", alpha.session.delete_queue("nowhere"))
    await alpha.attempt("unbind", alpha.session.unbind([Binding("nowhere", "amq.topic", "key")]))
    await alpha.attempt("bind", alpha.declare(Binding("nowhere", "amq.topic", "key")))
    await alpha.try_to_consume("nowhere")
    await alpha.attempt("get", alpha.session.get("nowhere"))
    await alpha.declare(queue())
    await alpha.attempt("bind", alpha.declare(Binding("inbox", "nowhere", "key")))
    await alpha.attempt("unbind", alpha.session.unbind([Binding("inbox", "nowhere", "key")]))
    await alpha.attempt("unbind what was not bound", alpha.session.unbind([Binding("inbox", "amq.topic", "key")]))
