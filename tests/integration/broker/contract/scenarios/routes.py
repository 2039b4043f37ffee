"""Routing: topic patterns, CC and BCC headers, and the fleet's topology."""

from fleettrio.core.model.topology import (  # fmt: skip
    EXCHANGES,
    MSG,
    ROSTER,
    Binding,
    Exchange,
    InboxQueue,
    control_queue,
    inbox_queue,
    roster_queue,
    shared_queues,
)
from fleettrio.ids import Gid, HostId
from tests.integration.broker.contract.context import Client, Context
from tests.integration.broker.contract.scenarios.queues import DEAD, declare_dlq, dlx_queue, queue

TO_DEAD = Binding("dead", "dlx", "first")


async def _record_counts(client: Client, *names: str) -> None:
    for name in names:
        await client.count(name)


async def topic_patterns_match_whole_words(ctx: Context) -> None:
    alpha = await ctx.session("alpha")
    patterns = {"all": "#", "one": "a.*", "many": "a.#", "end": "#.z", "exact": "a.b", "middle": "a.#.z"}
    for name, pattern in patterns.items():
        await alpha.declare(queue(name), Binding(name, "amq.topic", pattern))
    for key in ("a", "a.b", "a.b.z", "z", "a.z", "", "a..z"):
        await alpha.publish(alpha.message(key, to=key, exchange="amq.topic"))
        for name in patterns:
            count = 0
            while (got := await alpha.session.get(name)) is not None:
                alpha.session.ack(got.tag)
                count += 1
            ctx.record(key, "to", name, count)


async def direct_matches_exactly_and_fanout_matches_all(ctx: Context) -> None:
    alpha = await ctx.session("alpha")
    await alpha.declare(
        Exchange("exact", "direct"), Exchange("all", "fanout"), queue(),
        Binding("inbox", "exact", "a.#"), Binding("inbox", "all", "a"),
    )  # fmt: skip
    await alpha.send("exact", to="a.#", exchange="exact")
    await alpha.send("no pattern", to="a.b", exchange="exact")
    await alpha.send("all", to="anything", exchange="all")
    await alpha.browse("inbox")


async def queue_bound_twice_gets_one_copy(ctx: Context) -> None:
    alpha = await ctx.session("alpha")
    await alpha.declare(queue(), Binding("inbox", "amq.topic", "#"), Binding("inbox", "amq.topic", "a"))
    await alpha.declare(Binding("inbox", "amq.topic", "a"))
    await alpha.send("once", to="a", exchange="amq.topic")
    await alpha.browse("inbox")


async def unbound_key_is_no_longer_routed(ctx: Context) -> None:
    alpha = await ctx.session("alpha")
    await alpha.declare(queue(), Binding("inbox", "amq.topic", "a"), Binding("inbox", "amq.topic", "b"))
    await alpha.session.unbind([Binding("inbox", "amq.topic", "a"), Binding("inbox", "amq.topic", "a")])
    await alpha.send("gone", to="a", exchange="amq.topic")
    await alpha.send("there", to="b", exchange="amq.topic")
    await alpha.browse("inbox")


async def fleet_topology_routes_to_the_right_queues(ctx: Context) -> None:
    alpha, beta = await ctx.session("alpha"), await ctx.session("beta")
    queues, bindings = shared_queues()
    await alpha.declare(*EXCHANGES, *queues, *bindings)
    worker, worker_bindings = inbox_queue(HostId("beta"), InboxQueue(Gid("worker"), ("review",), broadcast=True))
    lead, lead_bindings = inbox_queue(HostId("alpha"), InboxQueue(Gid("lead")))
    control, control_bindings = control_queue(HostId("beta"))
    roster, roster_bindings = roster_queue(HostId("beta"), "nonce")
    await alpha.declare(lead, *lead_bindings)
    await beta.declare(*EXCHANGES, *queues, *bindings, worker, control, *worker_bindings, *control_bindings)
    await beta.declare(roster, *roster_bindings)
    for to in ("worker", "lead", "broadcast.all", "broadcast.review", "broadcast.build", "nobody"):
        await alpha.send(to, to=to, exchange=MSG)
    await alpha.send("roster.alpha._gateway", to="roster.alpha._gateway", exchange=ROSTER)
    await alpha.send("beta", to="beta", exchange="fleet.control")
    await alpha.send("reported", to="dlq.reported", exchange="fleet.ops")
    await _record_counts(beta, worker.name, lead.name, control.name, roster.name, "fleet.dlq", "fleet.dlq.reported")
    await beta.consume(worker.name)
    for got in await beta.receive(worker.name, 3):
        beta.session.reject(got.tag)
    await beta.wait_for_count("fleet.dlq", 3)
    await beta.browse_dead("fleet.dlq")


async def cc_copy_keeps_the_routing_key_and_cc_header(ctx: Context) -> None:
    alpha = await ctx.session("alpha")
    await alpha.declare(queue("first"), queue("second"), queue("third"))
    async with ctx.raw() as raw:
        ctx.record(await raw.publish("", "first", headers={"CC": ["second", "third"]}, mandatory=True))
    for name in ("first", "second", "third"):
        (got,) = await alpha.browse(name)
        ctx.record(name, "sees the copies", got.headers.has_cc)


async def bcc_is_hidden_from_consumers(ctx: Context) -> None:
    alpha = await ctx.session("alpha")
    await alpha.declare(queue("first"), queue("second"))
    async with ctx.raw() as raw:
        ctx.record(await raw.publish("", "first", headers={"BCC": ["second"]}, mandatory=True))
    for name in ("first", "second"):
        (got,) = await alpha.browse(name)
        ctx.record(name, "sees the copies", got.headers.has_cc)


async def several_keys_for_one_queue_give_one_copy(ctx: Context) -> None:
    alpha = await ctx.session("alpha")
    await alpha.declare(queue(), Binding("inbox", "amq.topic", "a"), Binding("inbox", "amq.topic", "b"))
    async with ctx.raw() as raw:
        ctx.record(await raw.publish("amq.topic", "a", headers={"CC": ["b", "a"], "BCC": ["b"]}, mandatory=True))
    await alpha.browse("inbox")


async def message_routed_only_by_bcc_is_not_returned(ctx: Context) -> None:
    alpha = await ctx.session("alpha")
    await alpha.declare(queue())
    async with ctx.raw() as raw:
        ctx.record(await raw.publish("", "nobody", headers={"BCC": ["inbox"]}, mandatory=True))
        ctx.record(await raw.publish("", "nobody", headers={"CC": ["nobody else"]}, mandatory=True))
    await alpha.browse("inbox")


async def dead_letter_is_routed_by_all_its_keys(ctx: Context) -> None:
    alpha = await ctx.session("alpha")
    await alpha.declare(Exchange("dlx", "direct"), DEAD, queue("copies"), TO_DEAD, Binding("copies", "dlx", "second"))
    await alpha.declare(queue("blind"), Binding("blind", "dlx", "third"), dlx_queue("first"))
    async with ctx.raw() as raw:
        ctx.record(await raw.publish("", "first", headers={"CC": ["second"], "BCC": ["third"]}, mandatory=True))
    await alpha.consume("first")
    (got,) = await alpha.receive("first")
    alpha.session.reject(got.tag)
    for name in ("dead", "copies", "blind"):
        await alpha.wait_for_count(name, 1)
        (dead,) = await alpha.browse_dead(name)
        ctx.record(name, "sees the copies", dead.headers.has_cc)


async def dead_letter_routing_key_replaces_all_keys(ctx: Context) -> None:
    alpha = await ctx.session("alpha")
    await alpha.declare(Exchange("dlx", "direct"), DEAD, TO_DEAD, queue("copies"), Binding("copies", "dlx", "second"))
    await alpha.declare(dlx_queue("grave", dead_letter_routing_key="first"))
    async with ctx.raw() as raw:
        ctx.record(await raw.publish("", "grave", headers={"CC": ["second"]}, mandatory=True))
    await alpha.consume("grave")
    (got,) = await alpha.receive("grave")
    alpha.session.reject(got.tag)
    await alpha.wait_for_count("dead", 1)
    (dead,) = await alpha.browse_dead("dead")
    ctx.record("sees the copies", dead.headers.has_cc)
    await alpha.count("copies")


async def missing_dead_letter_exchange_drops_messages_silently(ctx: Context) -> None:
    alpha = await ctx.session("alpha")
    await alpha.declare(dlx_queue())
    await alpha.send("lost", to="inbox")
    await alpha.consume("inbox")
    (got,) = await alpha.receive("inbox")
    alpha.session.reject(got.tag)
    await declare_dlq(alpha)
    await alpha.send("found", to="inbox")
    (got,) = await alpha.receive("inbox")
    alpha.session.reject(got.tag)
    await alpha.wait_for_count("dead", 1)
    await alpha.browse_dead("dead")
