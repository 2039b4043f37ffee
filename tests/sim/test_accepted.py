"""Two imperfect but safe outcomes that the simulation accepts, and their neighbours, which it does not."""

import msgspec
import pytest

from fleettrio.core.control.cancels import Cancels
from fleettrio.core.control.claims import Claims
from fleettrio.core.control.rpc import Rpc, RpcResult
from fleettrio.core.model.actions import RecordClaim
from tests.sim import claimant
from tests.sim.feature import Feature
from tests.sim.history import Status
from tests.sim.missing_key import shows_refusal
from tests.sim.process import _Calls
from tests.sim.run import run_features
from tests.sim.tiers import Tier
from tests.sim.world import Crash, World

HELD = ["claim: key-0 is held, and its claimant does not know"]
REFUSAL = "refused: undecryptable at beta: it was not encrypted for a current key of this host"


class OneClaim(Feature):
    name, busy_s = "one claim", 5.0

    def schedule(self):
        self.world.claimant = claimant.Claimant(self.world, self.world.hosts)
        self.world.after(1.0, self.world.claimant.claim)

    async def check_settled(self):
        return self.world.claimant.violations()


@pytest.fixture
def world(monkeypatch):
    """A world in which a claimant stops waiting after its daemon has received the grant."""
    resolve = _Calls.resolve

    def withhold_grant(self, number, result):
        if not isinstance(result, RpcResult):
            resolve(self, number, result)

    monkeypatch.setattr(_Calls, "resolve", withhold_grant)
    monkeypatch.setattr(claimant, "GIVE_UP_SHARE", 1)
    monkeypatch.setattr(claimant, "GIVE_UP_AFTER_S", (1.0,))
    world = World(0, has_files=False)
    world.faults.enabled.clear()
    return world


def violations(world):
    run = run_features(world, [OneClaim], hosts=2)
    assert run.tier >= Tier.B
    return run.violations


def attempt_in(world):
    (attempt,) = world.claimant._attempts
    return attempt


def crash_claimant(world):
    attempt_in(world).host.process.die()
    raise Crash


def test_a_claim_that_outlives_a_crash_may_stay_with_its_claimant(world, monkeypatch):
    monkeypatch.setattr(Rpc, "cancel", lambda *_: crash_claimant(world))
    assert violations(world) == []
    assert claimant._holder(attempt_in(world)) == attempt_in(world).claimant


def test_it_may_not_stay_without_a_crash(world, monkeypatch):
    monkeypatch.setattr(Rpc, "cancel", lambda *_: [])
    assert violations(world) == HELD


def test_it_may_not_stay_with_another_holder(world, monkeypatch):
    def record_for_another(self, claim, before):
        return claim, [RecordClaim(msgspec.structs.replace(claim, holder="another"), before)]

    monkeypatch.setattr(Rpc, "cancel", lambda *_: crash_claimant(world))
    monkeypatch.setattr(Claims, "_record", record_for_another)
    assert violations(world) == HELD


def test_it_may_not_stay_if_its_cancellation_was_stored_before_the_crash(world, monkeypatch):
    send = Cancels.send

    def store_and_crash(self, job, now):
        monkeypatch.setattr(Cancels, "send", send)
        record, *_ = send(self, job, now)
        attempt_in(world).host.process.store.submit([record], now.wall)
        crash_claimant(world)

    monkeypatch.setattr(Cancels, "send", store_and_crash)
    monkeypatch.setattr(Claims, "_revoke", lambda *_: [])
    assert violations(world) == HELD


@pytest.mark.parametrize(
    ("state", "reason", "detail", "is_accepted"),
    [
        ("failed", "refused: undecryptable at beta", "", True),
        ("unknown", "other-copy", REFUSAL, True),
        ("unknown", "other-copy", "", False),
        ("unknown", "other-copy", "nacked", False),
        ("unknown", "other-copy", "refused: signature at beta", False),
        ("unknown", "no-receipt", REFUSAL, False),
        ("confirmed", "other-copy", REFUSAL, False),
    ],
)
def test_other_copy_counts_as_a_refusal_only_with_the_refusal_in_its_detail(state, reason, detail, is_accepted):
    status = Status(1.0, "id", "gid", state, reason, "", False, 1.0, 0, detail=detail)
    assert shows_refusal(status) is is_accepted
