"""Call procedures on another host, as claims do, and read their results."""

from typing import Any

from fleettrio.core.control.rpc import RpcResult
from fleettrio.core.model import actions as do
from fleettrio.core.model import events as ev
from fleettrio.core.model import requests as ask
from fleettrio.core.model.requests import AttachRequested
from fleettrio.ids import HostId
from tests.support.core.builders import TRACE, Host, World, agent, pair, salt_of


def call(at: Host, to: str, name: str, who: str, **args: object) -> int:
    """Call the procedure `name` on host `to` as entity `who` of host `at`, and return the call id."""
    call_id = at.call()
    params = {"key": "issue-149", "gid": str(at.gid(who)), "salt": salt_of(who), **args}
    request = ask.RpcRequested(
        call=call_id, host=HostId(to), name=name, args=params, msg_id=at.new_id(), trace_id=TRACE
    )
    at.last = at.run(request)
    return call_id


def answer(at: Host, call_id: int) -> dict[str, Any]:
    result = at.results[call_id]
    assert isinstance(result, RpcResult), result
    assert isinstance(result.value, dict)
    return result.value


def refusal(at: Host, call_id: int) -> do.Fail:
    result = at.results[call_id]
    assert isinstance(result, do.Fail)
    return result


def with_reader() -> tuple[World, Host, Host]:
    """Return `pair()` with an additional pull client, `reader`, on beta."""
    world, alpha, beta = pair()
    beta.run(AttachRequested(beta.call(), agent("reader", "beta", takes="pull", transport="pull")))
    beta.run(ev.HeartbeatDue())
    beta.wait(2)
    world.settle()
    return world, alpha, beta
