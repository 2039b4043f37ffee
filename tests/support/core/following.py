"""Helpers for requests whose replies are lost or held up."""

import msgspec

from fleettrio.core.model import events as ev
from fleettrio.core.model.envelopes import control
from fleettrio.core.model.requests import AttachRequested
from fleettrio.wire.envelope import Kind
from tests.support.core.builders import TRACE, agent, pair


def reader_pair(**options):
    """Return a `pair` in which beta also has the pull client `reader`."""
    world, alpha, beta = pair(**options)
    beta.run(AttachRequested(beta.call(), agent("reader", "beta", takes="pull", transport="pull")))
    pass_time(world, 2)
    return world, alpha, beta


def pass_time(world, seconds, route=None):
    """Run every host's heartbeats and timers, and return what they published. `route` replaces `World.route`."""
    published, end = [], world.clock.mono + seconds
    while True:
        for host in world.hosts:
            host.run(ev.LinkActive(world.clock.now.mono), ev.HeartbeatDue())
            host.expire()
        while any(host.out for host in world.hosts):
            for host in world.hosts:
                for publish in host.pop_publishes():
                    published.append(publish)
                    (route or world.route)(host, publish)
        if world.clock.mono >= end:
            return published
        world.clock.advance(min(1 if seconds <= 60 else 14, end - world.clock.mono))


def withhold(world, host, *kinds):
    """Let the broker confirm a host's replies, or these kinds, without delivering them. Return the deliveries."""
    withheld = []
    while host.out:
        for publish in host.pop_publishes():
            if publish.envelope.kind in (kinds or (Kind.REPLY,)):
                host.write_publish(publish)
                host.settle_publish(publish)
                withheld.append(host.signed(publish))
            else:
                world.route(host, publish)
    return withheld


def ask_again(host, task):
    """Return the QUERY with which `host` would ask for the reply to `task` now."""
    row = host.sent(task)
    (publish,) = host.gateway.components.reconciler.query_replies(row.to_host, [row], host.clock.now)
    return host.signed(publish)


def control_message(sender, kind, to, body, re=None):
    envelope = control(sender.gateway.settings.me, kind, to.name, trace_id=TRACE, now=sender.clock.now, re=re)
    return sender.sign(msgspec.structs.replace(envelope, msg_id=sender.new_id()), body.to_bytes())
