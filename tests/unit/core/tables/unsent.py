"""State table for a message that waits on its sender's host for its time or for a spawn."""

import dataclasses

from fleettrio.core.model import events as ev
from fleettrio.core.model import requests as ask
from fleettrio.wire.envelope import Kind
from tests.support.core.builders import TRACE, Host, World, pair
from tests.support.core.spawning import hosts, ready, spawn, spawned
from tests.unit.core.tables.walk import Table


@dataclasses.dataclass
class _Case:
    world: World
    alpha: Host
    beta: Host

    @property
    def row(self):
        return next(row for row in self.alpha.outbox.values() if row.kind == Kind.SEND)


def _scheduled():
    world, alpha, beta = pair()
    fields = {"sender": alpha.gid("human"), "to": ("worker@beta",), "body": b"later", "trace_id": TRACE}
    send = ask.SendRequested(call=alpha.call(), msg_ids=(alpha.new_id(),), **fields)
    alpha.run(ask.ScheduleRequested(send.call, send, 5_000))
    return _Case(world, alpha, beta)


def _deferred():
    world, alpha, beta = hosts()
    spawn(alpha, brief=b"go")
    world.settle()
    return _Case(world, alpha, beta)


def _due_without_recipient(case):
    case.alpha.gateway.roster.remote_entities.clear()
    case.alpha.wait(6)


def _reported(case):
    for publish in case.beta.pop_publishes():
        case.world.route(case.beta, publish)


def _describe(case):
    return f"{case.row.state}({case.row.reason})" if case.row.reason else str(case.row.state)


UNSENT = Table(
    "unsent",
    states={"scheduled": [_scheduled], "deferred": [_deferred]},
    events={
        "it is due": lambda case: case.alpha.wait(6),
        "it is due, but its recipient is gone": _due_without_recipient,
        "SPAWN: ready": lambda case: (ready(case.beta), _reported(case)),
        "SPAWN: failed": lambda case: (case.beta.run(ev.SpawnFailed(spawned(case.beta), "limit", "")), _reported(case)),
        "`cancel`": lambda case: case.alpha.run(ask.CancelRequested(case.alpha.call(), case.row)),
        "daemon restarts": lambda case: case.alpha.start(),
    },
    describe=_describe,
    impossible=frozenset(
        {
            ("it is due", "deferred"),
            ("it is due, but its recipient is gone", "deferred"),
            ("SPAWN: ready", "scheduled"),
            ("SPAWN: failed", "scheduled"),
        }
    ),
)
