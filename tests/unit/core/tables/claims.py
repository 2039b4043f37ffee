"""State table for a claim at its arbiter, alpha. Claimant A is the lead and B is the operator."""

import dataclasses
import functools
from collections.abc import Callable

from fleettrio.core.model import events as ev
from fleettrio.core.model import requests as ask
from fleettrio.core.model.requests import DetachRequested
from fleettrio.ids import HostId
from tests.support.core.builders import TRACE, Host, pair, salt_of
from tests.unit.core.tables.walk import Table

KEY = "issue-149"
LEASE_S = 601.0


@dataclasses.dataclass(slots=True)
class _Case:
    host: Host


def _describe(case: _Case) -> str:
    host = case.host
    claim = host.gateway.components.claims.rows.get(KEY)
    if claim is None or not claim.holder:
        return "free"
    who = {host.gid("lead"): "A", host.gid("human"): "B"}[claim.holder]
    lapsed = "lapsed, " if host.gateway.components.claims.is_lapsed(claim, host.clock.now) else ""
    return f"{lapsed}held by {who}, fence {claim.fence}"


def _after(*steps: Callable[[_Case], object]) -> Callable[[], _Case]:
    def reach() -> _Case:
        case = _Case(pair()[1])
        for step in steps:
            step(case)
        return case

    return reach


def _call(name: str, who: str, case: _Case, **args: object) -> None:
    host = case.host
    params = {"key": KEY, "gid": str(host.gid(who)), "salt": salt_of(who), **args}
    request = ask.RpcRequested(
        call=host.call(), host=HostId("alpha"), name=name, args=params, msg_id=host.new_id(), trace_id=TRACE
    )
    host.run(request)


_claims_a, _claims_b = (functools.partial(_call, "claim", who) for who in ("lead", "human"))
_takes_b = functools.partial(_call, "claim", "human", lapsed=True)
_releases_a, _releases_b = (functools.partial(_call, "release", who) for who in ("lead", "human"))


def _old_fence(case: _Case) -> None:
    _call("release", "lead", case, fence=0)


def _away(case: _Case) -> None:
    case.host.run(ev.AgentSeen(case.host.gid("lead"), "away"))


def _away_long(case: _Case) -> None:
    _away(case)
    case.host.wait(LEASE_S)


def _here_long(case: _Case) -> None:
    case.host.wait(LEASE_S)


def _back(case: _Case) -> None:
    case.host.run(ev.AgentSeen(case.host.gid("lead"), "idle"))


def _gone(case: _Case) -> None:
    case.host.run(DetachRequested(case.host.call(), case.host.gid("lead"), forget=True))


def _restarted(case: _Case) -> None:
    case.host.start()


CLAIM = Table(
    "claim",
    states={
        "free": [_after()],
        "held by A": [_after(_claims_a)],
        "held by A, lapsed": [_after(_claims_a, _away_long)],
        "held by B": [_after(_claims_b)],
        "released": [_after(_claims_a, _releases_a)],
    },
    events={
        "A claims": _claims_a,
        "B claims": _claims_b,
        "B claims with `--lapsed`": _takes_b,
        "A releases": _releases_a,
        "A releases with an old fence": _old_fence,
        "B releases": _releases_b,
        "A is present for 10 min": _here_long,
        "A is away for 10 min": _away_long,
        "A returns": _back,
        "A is removed": _gone,
        "daemon restarts": _restarted,
    },
    describe=_describe,
)
