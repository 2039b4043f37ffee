"""A `dlq` request that loses its broker session starts again, unless it has changed something or run out of time."""

from types import SimpleNamespace

import pytest
import trio

from fleettrio.daemon.methods.admin.dead_letters import FAILOVER_S, DeadLetterMethods
from fleettrio.daemon.runtime.broker_survey import BrokerSurvey
from fleettrio.daemon.socket.jsonrpc import CallError
from fleettrio.errors import NO_BROKER, SessionLost
from fleettrio.schema.dead_letters import DropLetters

LOST = "lost"


class ScriptedHost:
    """An executor and its broker. Each session yields its tags in order; `LOST` ends it and starts the next, if any."""

    gateway = SimpleNamespace(leads=None)
    store = clock = calls = stall_detector = None

    def __init__(self, sessions):
        self._sessions = iter(sessions)
        self.acked = []
        self._reconnect()

    def _reconnect(self):
        tags = next(self._sessions, None)
        self.session = None if tags is None else SimpleNamespace(broker=self, tags=iter(tags), survey=BrokerSurvey())

    async def get(self, queue):
        tag = next(self.session.tags, None)
        if tag == LOST:
            self._reconnect()
            raise SessionLost("the broker closed the connection")
        return None if tag is None else SimpleNamespace(tag=tag)

    def ack(self, tag):
        self.acked.append(tag)

    async def release(self, queue):
        pass

    async def drop_all(self):
        with trio.fail_after(2 * FAILOVER_S):
            handler = DeadLetterMethods(self, trust=None).methods()["dlq_drop"]
            return await handler(DropLetters(), SimpleNamespace(is_operator=True), None)


async def test_drop_starts_again_if_it_has_dropped_nothing(autojump_clock):
    host = ScriptedHost([[LOST], [LOST], [1, 2]])
    await host.drop_all()
    assert host.acked == [1, 2]


async def test_drop_that_is_interrupted_part_way_fails_instead_of_reporting_a_wrong_count(autojump_clock):
    host = ScriptedHost([[1, LOST], [2]])
    with pytest.raises(CallError) as raised:
        await host.drop_all()
    assert (raised.value.exit_code, raised.value.reason) == (NO_BROKER, "broker-unreachable")
    assert host.acked == [1]


@pytest.mark.parametrize("sessions", [1, 1_000], ids=["no further session", "every session is lost"])
async def test_request_fails_at_the_failover_limit(autojump_clock, sessions):
    started = trio.current_time()
    with pytest.raises(CallError) as raised:
        await ScriptedHost([[LOST]] * sessions).drop_all()
    assert (raised.value.exit_code, raised.value.reason) == (NO_BROKER, "broker-unreachable")
    assert trio.current_time() - started == pytest.approx(FAILOVER_S, abs=1)
