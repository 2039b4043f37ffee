"""Agents that message each other until the loop guard holds a message."""

from fleettrio.core.model import events as ev
from fleettrio.core.model.requests import AttachRequested
from fleettrio.core.model.rows import Entity, InboxRow
from fleettrio.ids import Gid, HostId, Leaf, MsgId, TraceId, WallMs
from tests.support.core.builders import START, WAITING, Host, World, agent, gid_of


def agent_pair() -> tuple[World, Host, Host]:
    """Return two hosts with push agents: `one` on alpha, `two` on beta and `third` on each."""
    world = World("alpha", "beta")
    alpha, beta = world.hosts
    for host, names in ((alpha, ("one", "third")), (beta, ("two", "third"))):
        for name in names:
            attach(host, agent(name, host.name))
    world.open()
    return world, alpha, beta


def attach(host: Host, entity: Entity) -> None:
    host.run(AttachRequested(host.call(), entity))


def deliver(world: World, host: Host, msg_id: MsgId, name: str) -> bool:
    """Inject the message and leave the agent idle. Return False if the loop guard holds or delays the message."""
    world.settle()
    if host.gateway.components.loop_guard.check(host.row(msg_id, name), world.clock.now):
        return False
    host.inject(msg_id, name)
    host.run(ev.AgentSeen(host.gid(name), "working"), ev.AgentSeen(host.gid(name), "idle"))
    world.settle()
    return True


def ping_pong(world: World, one: Host, two: Host, limit: int = 400) -> tuple[int, MsgId]:
    """Exchange messages between `one` and `two` until one is held. Return the number delivered and the held id."""
    sides = [(one, "one", two, "two"), (two, "two", one, "one")]
    for number in range(limit):
        host, name, other, to = sides[number % 2]
        world.clock.advance(2)  # stay below the rate limit
        msg_id = host.send(f"{to}@{other.name}", sender=name)
        if not deliver(world, other, msg_id, to):
            return number, msg_id
    raise AssertionError(f"nothing was held within {limit} messages")


def reply_chain(world, one, two, body=None, *, waits=False):
    """Let `one` and `two` reply to each other's replies. Return the number delivered and the held id.

    With `waits`, each receives the next reply in a waiting call.
    """
    sides = [(two, "two", one, "one"), (one, "one", two, "two")]
    msg_id = one.send(f"two@{two.name}", sender="one")
    assert deliver(world, two, msg_id, "two")
    for number in range(1, 400):
        host, name, other, to = sides[(number - 1) % 2]
        call = other.await_answer(msg_id, to) if waits else None
        msg_id = host.reply(msg_id, name, body or f"turn {number}".encode())
        if not (collect(world, other, call) if waits else deliver(world, other, msg_id, to)):
            return number, msg_id
    raise AssertionError("nothing was held")


def collect(world, host, call):
    """Acknowledge the reply that a wait has returned. Return False if it is still waiting."""
    world.settle()
    if call not in host.results:
        return False
    assert host.results[call].answers
    host.confirm(host.results[call].cursor)
    return True


def row_at_depth(gid: Gid, depth: int = 0) -> InboxRow:
    """Return an inbox row from an unknown agent with the given hop depth."""
    return InboxRow(
        msg_id=MsgId("m"),
        gid=gid,
        leaf=Leaf(b""),
        state=WAITING,
        kind="SEND",
        sender=gid_of("stranger", "alpha"),
        from_host=HostId("alpha"),
        trace_id=TraceId("f" * 32),
        ts=START,
        expires_at=WallMs(START + 3_600_000),
        arrived_at=START,
        seq=0,
        size=0,
        depth=depth,
    )
