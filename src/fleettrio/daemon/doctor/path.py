"""The check in which `doctor` sends this host a real message through the broker."""

import trio

from fleettrio.core.fleet.link import LinkState
from fleettrio.core.fleet.path_test import PathTestRequested
from fleettrio.core.model.topology import DLX, MSG
from fleettrio.daemon.broker.port import PublishStatus
from fleettrio.daemon.runtime.calls import NEW_CALL, CallFailed
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.errors import TOPOLOGY_FIX
from fleettrio.schema import Check
from fleettrio.wire.kinds import Kind

LIMIT_S = 10.0
_ROUND_LIMIT_S = 5.0
_NAME = "message path"
_LOG_FIX = "run `fleettrio doctor` again; if it still fails, see `fleettrio logs` and the broker's log"


async def path_checks(executor: Executor) -> list[Check]:
    """Restore the topology, then test it. Return nothing if another check says why no message can pass."""
    gateway, session = executor.gateway, executor.session
    if session is None or gateway.link.state is not LinkState.UP:
        return []
    me = gateway.settings.me
    if not (gateway.fleet.trusts(me.host) and gateway.fleet.allows(me.host, Kind.CHUNK)):
        return []
    with trio.move_on_after(_ROUND_LIMIT_S):  # many agents and a distant broker can take longer
        await session.survey.refresh()
    if session.survey.problem:
        return []
    with trio.move_on_after(LIMIT_S):
        try:
            return [await _test(executor)]
        except CallFailed as failed:
            return [Check(_NAME, False, f"no test message could be sent: {failed}", _LOG_FIX, "not-sent")]
    if gateway.link.is_congested(executor.clock.now()):
        return [Check(_NAME, False, "a test message waits behind a burst", "run `fleettrio doctor` later", "slow-link")]
    return [Check(_NAME, False, f"a test message did not come back within {LIMIT_S:.0f} s", _LOG_FIX, "no-echo")]


async def _test(executor: Executor) -> Check:
    trace_id, started = executor.new_trace_id(), trio.current_time()
    result = await executor.request(PathTestRequested(NEW_CALL, MSG, trace_id), object)
    if result != PublishStatus.CONFIRMED:
        return _refused(MSG, result)
    await executor.wait_until(lambda: executor.gateway.path_tests.has_arrived(trace_id))
    took_ms = (trio.current_time() - started) * 1000
    result = await executor.request(PathTestRequested(NEW_CALL, DLX, executor.new_trace_id()), object)
    if result != PublishStatus.CONFIRMED:  # a restricted login can neither see nor restore this binding
        return _refused(DLX, result)
    return Check(_NAME, True, f"a test message came back through the broker in {took_ms:.0f} ms")


def _refused(exchange: str, result: object) -> Check:
    if result == PublishStatus.UNROUTABLE:
        return Check(_NAME, False, f"a test message to {exchange} reached no queue", TOPOLOGY_FIX, "unroutable")
    return Check(_NAME, False, f"a test message to {exchange} was not confirmed ({result})", _LOG_FIX, str(result))
