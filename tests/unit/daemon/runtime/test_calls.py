"""A request gets its own call, and the core learns when a client stops waiting for it."""

import pytest
import trio

from fleettrio.core.model.actions import Fail
from fleettrio.core.model.requests import CallEnded, Confirmed
from fleettrio.daemon.runtime.calls import NEW_CALL, CallFailed, PendingCalls, Requester

EVENT = Confirmed(NEW_CALL, "session", 7)


class Core(Requester):
    """Takes `commit_s` for each event, and resolves each call with the next of `results`."""

    def __init__(self, *results, commit_s=0):
        self.calls, self.events, self.results, self.commit_s = PendingCalls(), [], list(results), commit_s

    async def handle(self, *events):
        self.events += events
        await trio.sleep(self.commit_s)
        if self.results:
            self.calls.resolve(events[0].call, self.results.pop(0))


async def test_each_request_gets_its_own_call_and_result():
    core = Core("first", Fail(2, 3, "refused", "why", ""))
    assert await core.request(EVENT, str) == "first"
    with pytest.raises(CallFailed) as failed:
        await core.request(EVENT)
    assert failed.value.reason == "refused"
    assert core.events == [Confirmed(1, "session", 7), Confirmed(2, "session", 7)]


async def test_the_limit_starts_after_the_commit(autojump_clock):
    core, started = Core(commit_s=10), trio.current_time()
    with pytest.raises(trio.TooSlowError):
        await core.request(EVENT, limit_s=2)
    assert (trio.current_time() - started, len(core.events)) == (12, 1)


@pytest.mark.parametrize("limit_s", [1, None])
async def test_a_clients_call_ends_when_it_times_out_or_is_cancelled(autojump_clock, limit_s):
    core = Core()
    with pytest.raises(trio.TooSlowError), trio.fail_after(5):
        await core.request(EVENT, session="session", limit_s=limit_s)
    assert core.events[1:] == [CallEnded(1, "session", gone=False)]
