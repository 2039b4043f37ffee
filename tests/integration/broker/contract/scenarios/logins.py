"""Least-privilege logins over TLS: a gateway can do its work but cannot use another host's resources."""

from fleettrio.core.model.topology import (  # fmt: skip
    EXCHANGES,
    MSG,
    OPS,
    ROSTER,
    Binding,
    InboxQueue,
    Queue,
    control_queue,
    inbox_queue,
    roster_queue,
    shared_queues,
)
from fleettrio.ids import Gid, HostId
from tests.integration.broker.contract.context import Client, Context

LEAD, LEAD_BINDINGS = inbox_queue(HostId("alpha"), InboxQueue(Gid("lead")))
WORKER, WORKER_BINDINGS = inbox_queue(HostId("beta"), InboxQueue(Gid("worker"), ("review",), broadcast=True))
CONTROL = "fleet.control"


async def _boot(ctx: Context, host: str) -> Client:
    """Connect with the host's own login and declare the topology, as a gateway does."""
    client = await ctx.session(host, login=host)
    inbox, bindings = (LEAD, LEAD_BINDINGS) if host == "alpha" else (WORKER, WORKER_BINDINGS)
    control, control_bindings = control_queue(HostId(host))
    roster, roster_bindings = roster_queue(HostId(host), "nonce")
    shared, shared_bindings = shared_queues()
    await client.declare(*EXCHANGES, *shared, control, roster, *shared_bindings, *control_bindings, *roster_bindings)
    await client.declare(inbox, *bindings)
    return client


async def gateway_can_declare_publish_and_consume(ctx: Context) -> None:
    alpha, beta = await _boot(ctx, "alpha"), await _boot(ctx, "beta")
    for queue in (WORKER.name, "control.beta", "roster.beta.nonce"):
        await beta.consume(queue)
    await alpha.send("brief", to="worker", exchange=MSG)
    await alpha.send("to all", to="broadcast.all", exchange=MSG)
    await alpha.send("notice", to="beta", exchange=CONTROL)
    await alpha.send("beat", to="roster.alpha._gateway", exchange=ROSTER)
    for got in await beta.receive(WORKER.name, 2):
        beta.session.ack(got.tag)
    await beta.receive("control.beta")
    await beta.receive("roster.beta.nonce")
    await beta.session.unbind([Binding(WORKER.name, MSG, "broadcast.review")])
    await beta.session.stop_consuming(WORKER.name)
    await beta.attempt("reap", beta.session.delete_queue(WORKER.name))


async def access_to_queues_of_other_hosts_is_refused(ctx: Context) -> None:
    beta, alpha = await _boot(ctx, "beta"), await _boot(ctx, "alpha")
    await alpha.send("private", to="lead", exchange=MSG)
    for queue in (LEAD.name, "control.alpha"):
        await beta.try_to_consume(queue)
        await beta.attempt(f"get {queue}", beta.session.get(queue))
        await beta.attempt(f"bind {queue}", beta.declare(Binding(queue, MSG, "worker")))
        await beta.attempt(f"delete {queue}", beta.session.delete_queue(queue, if_empty=False))
    await beta.attempt("unbind", beta.session.unbind(LEAD_BINDINGS))
    other, _ = inbox_queue(HostId("gamma"), InboxQueue(Gid("other")))
    await beta.attempt("declare", beta.declare(other))
    await beta.attempt("declare", beta.declare(Queue("of.no.host", {})))
    await beta.attempt("delete", beta.session.delete_queue("fleet.dlq", if_empty=False))
    await alpha.count(LEAD.name)


async def host_cannot_impersonate_others_or_bypass_the_exchanges(ctx: Context) -> None:
    beta, alpha = await _boot(ctx, "beta"), await _boot(ctx, "alpha")
    for exchange, key in (
        (ROSTER, "roster.beta._gateway"), (ROSTER, "roster.alpha._gateway"), (ROSTER, "roster.beta"), (ROSTER, "#"),
        ("", LEAD.name), ("", WORKER.name), ("amq.topic", "lead"), (MSG, "lead"), (CONTROL, "alpha"), (OPS, "none"),
    ):  # fmt: skip
        async with ctx.raw(login="beta") as raw:
            ctx.record(exchange, key, await raw.publish(exchange, key))
    await beta.wait_for_count("roster.beta.nonce", 1)
    await alpha.wait_for_count("roster.alpha.nonce", 1)
    await alpha.wait_for_count(LEAD.name, 1)


async def cc_bypasses_topic_permissions_but_is_visible(ctx: Context) -> None:
    """RabbitMQ before 4.0 authorises only the first routing key, so gateways distrust keys and refuse CC headers."""
    await _boot(ctx, "beta")
    alpha = await _boot(ctx, "alpha")
    await alpha.consume("roster.alpha.nonce")
    async with ctx.raw(login="beta") as raw:
        ctx.record(responses := await raw.publish(ROSTER, "roster.beta.x", headers={"CC": ["roster.alpha._gateway"]}))
    if responses == ["ack"]:
        (got,) = await alpha.receive("roster.alpha.nonce")
        ctx.record("says CC", got.headers.has_cc)


async def only_a_reporter_can_read_dead_letters(ctx: Context) -> None:
    alpha, beta = await _boot(ctx, "alpha"), await _boot(ctx, "beta")
    await beta.consume(WORKER.name)
    await alpha.send("bad", to="worker", exchange=MSG)
    (got,) = await beta.receive(WORKER.name)
    beta.session.reject(got.tag)
    await alpha.wait_for_count("fleet.dlq", 1)
    for queue in ("fleet.dlq", "fleet.dlq.reported"):
        await beta.try_to_consume(queue)
        await beta.attempt(f"get {queue}", beta.session.get(queue))
    await alpha.consume("fleet.dlq")
    (dead,) = await alpha.receive("fleet.dlq")
    alpha.record_deaths(dead)
    await alpha.send("bad", to="dlq.reported", exchange=OPS)
    alpha.session.ack(dead.tag)
    await alpha.wait_for_count("fleet.dlq.reported", 1)
