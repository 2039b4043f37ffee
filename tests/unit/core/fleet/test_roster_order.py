"""A roster that arrives late does not replace a newer one."""

from fleettrio.core.model import events as ev
from fleettrio.wire.envelope import Kind
from tests.support.core.builders import pair


def test_the_roster_of_an_earlier_daemon_is_ignored():
    world, alpha, beta = pair()
    alpha.perform(alpha.gateway.components.peer_tracker.request_roster("beta", world.clock.now))
    world.route(alpha, *alpha.pop_publishes())
    (late,) = [beta.signed(each) for each in beta.pop_publishes() if each.envelope.kind == Kind.ROSTER]
    beta.start()
    beta.run(ev.AgentSeen(beta.gid("worker"), "working", True))
    world.open()
    alpha.receive(late)
    assert alpha.gateway.roster.remote_entities[beta.gid("worker")].status == "working"
