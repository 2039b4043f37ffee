"""An interrupt waits briefly for a message that is still being delivered, and repeats nothing else."""

from types import SimpleNamespace

import pytest
import trio

from fleettrio.core.fleet.roster import Target
from fleettrio.daemon.methods.agents.steering import START_POLL_S, START_S, SteeringMethods
from fleettrio.daemon.socket.jsonrpc import CallError
from fleettrio.schema.steering import Interrupt
from fleettrio.wire.bodies import INTERRUPT, TURN, SteeredBody

CALLER = SimpleNamespace(gid="operator", problem="")
NOT_STARTED = SteeredBody(reason="not-started")


class Executor:
    """Answers each request with the next response, and then keeps repeating the last."""

    def __init__(self, *responses):
        self.requests, self._responses = [], list(responses)
        target = Target("g1", "beta", "worker", "push")
        self.gateway = SimpleNamespace(
            roster=SimpleNamespace(resolve=lambda _: target, address=lambda *_: "worker@beta"),
            settings=SimpleNamespace(me=SimpleNamespace(host="alpha")),
        )
        self.new_msg_id = self.new_trace_id = str

    async def request(self, event, _result_type):
        self.requests.append((event.body.op, event.body.turn))
        return self._responses.pop(0) if len(self._responses) > 1 else self._responses[0]

    async def interrupt(self):
        return await SteeringMethods(self).interrupt(Interrupt("worker@beta"), CALLER, None)


async def test_repeated_interrupt_names_the_same_turn(autojump_clock):
    turn, done = SteeredBody(result={"turn": "t1"}), SteeredBody(result={"tasks": ["m1"]})
    executor = Executor(NOT_STARTED, turn, NOT_STARTED, done)
    assert (await executor.interrupt()).tasks == ["m1"]
    assert executor.requests == [(TURN, ""), (TURN, ""), (INTERRUPT, "t1"), (INTERRUPT, "t1")]


@pytest.mark.parametrize(("reason", "wait_s"), [("not-started", START_S), ("turn-over", 0), ("not-granted", 0)])
async def test_only_a_turn_that_has_not_started_is_waited_for(autojump_clock, reason, wait_s):
    with pytest.raises(CallError) as refused:
        await Executor(SteeredBody(reason=reason)).interrupt()
    assert refused.value.reason == reason
    assert wait_s <= trio.current_time() <= wait_s * (1 + 2 * START_POLL_S / START_S)
