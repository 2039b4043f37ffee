"""Expiry, rejection and the `x-death` header of dead letters."""

from fleettrio.core.model.topology import Binding, Exchange
from tests.integration.broker.contract.context import Context, death_table
from tests.integration.broker.contract.scenarios.queues import DEAD_BINDING, DLX, declare_dlq, dlx_queue, queue
from tests.support.broker_model.message import Value

SHORT_MS, LONG_MS = 150, 60_000
MEDIUM_MS = 3_000
"""A TTL that outlasts a step or two, even on a busy machine."""


async def queue_ttl_expires_messages(ctx: Context) -> None:
    alpha = await ctx.session("alpha")
    await declare_dlq(alpha)
    await alpha.declare(dlx_queue(message_ttl=SHORT_MS))
    await alpha.send("1", "2", to="inbox")
    await alpha.wait_for_count("dead", 2)
    await alpha.count("inbox")
    await alpha.browse_dead("dead")


async def per_message_ttl_expires_the_message(ctx: Context) -> None:
    alpha = await ctx.session("alpha")
    await declare_dlq(alpha)
    await alpha.declare(dlx_queue())
    await alpha.send("dies", to="inbox", expiration_ms=SHORT_MS)
    await alpha.send("lives", to="inbox")
    await alpha.wait_for_count("dead", 1)
    await alpha.browse_dead("dead")
    await alpha.browse("inbox")


async def shorter_ttl_applies(ctx: Context) -> None:
    alpha = await ctx.session("alpha")
    await declare_dlq(alpha)
    await alpha.declare(dlx_queue("short", message_ttl=SHORT_MS), dlx_queue("long", message_ttl=LONG_MS))
    await alpha.send("by its queue", to="short", expiration_ms=LONG_MS)
    await alpha.wait_for_count("dead", 1)
    await alpha.send("by itself", to="long", expiration_ms=SHORT_MS)
    await alpha.wait_for_count("dead", 2)
    await alpha.browse_dead("dead")


async def expired_message_behind_the_head_stays_and_is_counted(ctx: Context) -> None:
    alpha = await ctx.session("alpha")
    await declare_dlq(alpha)
    await alpha.declare(dlx_queue(), dlx_queue("clock", message_ttl=2 * SHORT_MS))
    await alpha.send("lives", to="inbox")
    await alpha.send("hidden", to="inbox", expiration_ms=SHORT_MS)
    await alpha.send("tick", to="clock")
    await alpha.wait_for_count("dead", 1)
    await alpha.count("inbox")
    await alpha.consume("inbox", prefetch=1)
    await alpha.receive("inbox")
    await alpha.wait_for_count("dead", 2)
    await alpha.count("inbox")
    await alpha.browse_dead("dead")


async def unacked_message_expires_only_after_requeue(ctx: Context) -> None:
    alpha = await ctx.session("alpha")
    await declare_dlq(alpha)
    await alpha.declare(dlx_queue(), dlx_queue("clock", message_ttl=MEDIUM_MS + SHORT_MS))
    await alpha.send("mine", to="inbox", expiration_ms=MEDIUM_MS)
    await alpha.browse("inbox")
    await alpha.send("tick", to="clock")
    await alpha.wait_for_count("dead", 1)
    await alpha.session.release("inbox")
    await alpha.wait_for_count("dead", 2)
    await alpha.browse_dead("dead")


async def zero_ttl_message_reaches_a_waiting_consumer(ctx: Context) -> None:
    alpha = await ctx.session("alpha")
    await declare_dlq(alpha)
    await alpha.declare(dlx_queue())
    async with ctx.raw() as raw:
        ctx.record(await raw.publish("", "inbox", b"nobody waits", expiration="0", mandatory=True))
        await alpha.wait_for_count("dead", 1)
        await alpha.consume("inbox")
        ctx.record(await raw.publish("", "inbox", b"somebody waits", expiration="0", mandatory=True))
        await alpha.receive("inbox")
    await alpha.browse_dead("dead")


async def expiry_frees_queue_capacity(ctx: Context) -> None:
    alpha = await ctx.session("alpha")
    await declare_dlq(alpha)
    await alpha.declare(dlx_queue(max_length=1, overflow="reject-publish"))
    await alpha.send("dies", to="inbox", expiration_ms=MEDIUM_MS)
    await alpha.send("too early", to="inbox")
    await alpha.wait_for_count("dead", 1)
    await alpha.send("in time", to="inbox")


async def rejected_message_keeps_its_headers(ctx: Context) -> None:
    alpha = await ctx.session("alpha")
    await declare_dlq(alpha)
    await alpha.declare(dlx_queue(), Binding("inbox", "amq.topic", "to.me"))
    headers: dict[str, bytes | str] = {"fleet": b"header", "sig": b"s" * 64, "proof": b"p", "kind": "SEND"}
    await alpha.publish(alpha.message("hello", to="to.me", exchange="amq.topic", headers=headers))
    await alpha.consume("inbox")
    (got,) = await alpha.receive("inbox")
    alpha.session.reject(got.tag)
    await alpha.wait_for_count("dead", 1)
    (dead,) = await alpha.browse_dead("dead")
    ctx.record([str(dead.headers.fleet), str(dead.headers.sig), str(dead.headers.proof)], dead.headers.problem)


async def dead_letters_keep_their_order(ctx: Context) -> None:
    alpha = await ctx.session("alpha")
    await declare_dlq(alpha)
    await alpha.declare(dlx_queue())
    await alpha.send(*[f"{number}" for number in range(5)], to="inbox")
    await alpha.consume("inbox")
    for got in await alpha.receive("inbox", 5):
        alpha.session.reject(got.tag)
    await alpha.wait_for_count("dead", 5)
    await alpha.browse_dead("dead")


async def repeated_dead_lettering_increments_the_count(ctx: Context) -> None:
    alpha = await ctx.session("alpha")
    await alpha.declare(DLX, dlx_queue(), Binding("inbox", "dlx", ""))
    await alpha.send("phoenix", to="inbox")
    await alpha.consume("inbox")
    for _ in range(3):
        (got,) = await alpha.receive("inbox")
        alpha.record_deaths(got)
        alpha.session.reject(got.tag)
    (got,) = await alpha.receive("inbox")
    alpha.record_deaths(got)


async def latest_x_death_entry_is_first(ctx: Context) -> None:
    alpha = await ctx.session("alpha")
    await alpha.declare(
        Exchange("first", "fanout"), Exchange("second", "fanout"), queue("inbox", dead_letter_exchange="first"),
        queue("limbo", dead_letter_exchange="second", message_ttl=SHORT_MS), queue("dead"),
        Binding("limbo", "first", ""), Binding("dead", "second", ""),
    )  # fmt: skip
    await alpha.send("twice", to="inbox")
    await alpha.consume("inbox")
    (got,) = await alpha.receive("inbox")
    alpha.session.reject(got.tag)
    await alpha.wait_for_count("dead", 1)
    await alpha.browse_dead("dead")


async def cycle_without_rejection_drops_the_message(ctx: Context) -> None:
    alpha = await ctx.session("alpha")
    await declare_dlq(alpha)
    await alpha.declare(dlx_queue(message_ttl=SHORT_MS), Binding("inbox", "dlx", ""))
    await alpha.send("round", to="inbox")
    await alpha.wait_for_count("dead", 1)
    await alpha.count("inbox")


async def cycle_with_rejection_is_allowed(ctx: Context) -> None:
    alpha = await ctx.session("alpha")
    await alpha.declare(DLX, dlx_queue("inbox"), dlx_queue("limbo", message_ttl=SHORT_MS))
    await alpha.declare(Exchange("back", "fanout"), queue("waiting", dead_letter_exchange="back", message_ttl=SHORT_MS))
    await alpha.declare(
        queue("work", dead_letter_exchange="dlx"), Binding("waiting", "dlx", ""), Binding("work", "back", "")
    )
    await alpha.send("again", to="work")
    await alpha.consume("work")
    for _ in range(2):
        (got,) = await alpha.receive("work")
        alpha.session.reject(got.tag)
    (got,) = await alpha.receive("work")
    alpha.record_deaths(got)


async def full_dead_letter_queue_loses_messages(ctx: Context) -> None:
    alpha = await ctx.session("alpha")
    await alpha.declare(DLX, queue("dead", max_length=1, overflow="reject-publish"), DEAD_BINDING, dlx_queue())
    await alpha.send("1", "2", to="inbox")
    await alpha.consume("inbox")
    for got in await alpha.receive("inbox", 2):
        alpha.session.reject(got.tag)
    await alpha.wait_for_count("dead", 1)
    await alpha.wait_idle()
    await alpha.browse_dead("dead")


async def forged_x_death_entry_follows_the_real_one(ctx: Context) -> None:
    alpha = await ctx.session("alpha")
    await declare_dlq(alpha)
    await alpha.declare(dlx_queue())
    forged: list[Value] = [{"reason": "expired", "queue": "elsewhere", "count": 7, "exchange": "none"}]
    async with ctx.raw() as raw:
        ctx.record(await raw.publish("", "inbox", b"forged", headers={"x-death": forged}))
    await alpha.consume("inbox")
    (got,) = await alpha.receive("inbox")
    alpha.record_deaths(got)
    alpha.session.reject(got.tag)
    await alpha.wait_for_count("dead", 1)
    await alpha.browse_dead("dead")


async def forged_x_death_entry_for_the_same_queue_is_incremented(ctx: Context) -> None:
    alpha = await ctx.session("alpha")
    await declare_dlq(alpha)
    await alpha.declare(dlx_queue())
    forged: list[Value] = [{"reason": "rejected", "queue": "inbox", "count": 7, "exchange": "made up"}]
    async with ctx.raw() as raw:
        ctx.record(await raw.publish("", "inbox", b"forged", headers={"x-death": forged}))
    await alpha.consume("inbox")
    (got,) = await alpha.receive("inbox")
    alpha.session.reject(got.tag)
    await alpha.wait_for_count("dead", 1)
    await alpha.browse_dead("dead")


async def malformed_x_death_is_discarded(ctx: Context) -> None:
    alpha = await ctx.session("alpha")
    await declare_dlq(alpha)
    await alpha.declare(dlx_queue())
    async with ctx.raw() as raw:
        ctx.record(await raw.publish("", "inbox", b"forged", headers={"x-death": "nonsense"}))
    await alpha.consume("inbox")
    (got,) = await alpha.receive("inbox")
    alpha.session.reject(got.tag)
    await alpha.wait_for_count("dead", 1)
    await alpha.browse_dead("dead")


async def x_death_wire_format(ctx: Context) -> None:
    alpha = await ctx.session("alpha")
    await declare_dlq(alpha)
    await alpha.declare(dlx_queue(), Binding("inbox", "amq.topic", "#"))
    async with ctx.raw() as raw:
        ctx.record(await raw.publish("amq.topic", "to.me", b"dies", expiration=f"{SHORT_MS}", headers={"CC": ["copy"]}))
    await alpha.wait_for_count("dead", 1)
    (dead,) = await alpha.browse_dead("dead")
    for line in death_table(dead.headers.x_death):
        ctx.record(*line)


async def incremented_x_death_wire_format(ctx: Context) -> None:
    alpha = await ctx.session("alpha")
    await alpha.declare(DLX, dlx_queue(), Binding("inbox", "dlx", ""))
    await alpha.send("phoenix", to="inbox")
    await alpha.consume("inbox")
    for _ in range(2):
        (got,) = await alpha.receive("inbox")
        alpha.session.reject(got.tag)
    (got,) = await alpha.receive("inbox")
    for line in death_table(got.headers.x_death):
        ctx.record(*line)
