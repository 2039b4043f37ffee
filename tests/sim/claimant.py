"""The claim workload: entities claim keys on other hosts, and some stop waiting for the result."""

import dataclasses
import functools
import random
from typing import TYPE_CHECKING

from fleettrio.core.control.rpc import RpcResult
from fleettrio.core.model.requests import CallEnded, RpcRequested
from fleettrio.ids import Gid, MsgId
from fleettrio.wire.gids import new_msg_id
from tests.sim.tiers import Tier
from tests.sim.world import Crash
from tests.support.core.builders import TRACE, salt_of

if TYPE_CHECKING:
    from tests.sim.host import Host
    from tests.sim.world import World

CLAIMS_SHARE = 0.3
"""The fraction of runs that have claims."""
GIVE_UP_SHARE, GIVE_UP_AFTER_S = 0.5, (0.01, 0.05, 1.0)


@dataclasses.dataclass(slots=True)
class _Attempt:
    key: str
    host: Host
    arbiter: Host
    claimant: Gid
    is_granted: bool | None = None
    """What the claimant concluded; None if its daemon crashed during the call, so that it cannot know."""
    crashed_before_cancelling: bool = False
    """Whether its daemon crashed just as the claimant stopped waiting, before it had stored the cancellation."""


class Claimant:
    """Claims a new key each time, and checks that exactly the reported grants are held in the end."""

    def __init__(self, world: World, hosts: list[Host]) -> None:
        self._world = world
        self._hosts = hosts
        self._rng = random.Random(f"claims {world.seed}")
        self._attempts: list[_Attempt] = []
        self._must_lapse: list[_Attempt] = []
        """The grants whose cancellation a revocation cut off, unless their keys left the fleet with the arbiter."""

    def schedule(self, within_s: float) -> None:
        for _ in range(self._rng.randint(4, 12) if self._rng.random() < CLAIMS_SHARE else 0):
            self._world.after(self._rng.uniform(0.0, within_s), self.claim)

    async def claim(self) -> None:
        host, arbiter = self._rng.sample(self._hosts, 2)
        process, party = host.process, self._rng.choice(host.parties)
        if process is None:
            return
        attempt, call = _Attempt(f"key-{len(self._attempts)}", host, arbiter, party.gid), process.calls.new()
        self._attempts.append(attempt)

        async def on_result(result: object) -> None:
            if attempt.is_granted is None:
                attempt.is_granted = isinstance(result, RpcResult) and result.value["granted"]

        async def give_up(msg_id: MsgId) -> None:
            if attempt.is_granted is None:
                attempt.is_granted = False
                try:
                    await process.executor.handle(CallEnded(call, "", gone=False))
                except Crash:
                    attempt.crashed_before_cancelling = not _has_stored_cancellation(host, msg_id)
                    raise

        async def request() -> None:
            args = {"key": attempt.key, "gid": party.gid, "salt": salt_of(party.name)}
            msg_id = new_msg_id(host.clock.now().wall, self._rng.randbytes(10))
            if self._rng.random() < GIVE_UP_SHARE:
                process.schedule(self._rng.choice(GIVE_UP_AFTER_S), functools.partial(give_up, msg_id))
            await process.executor.handle(
                RpcRequested(
                    call=call, host=arbiter.name, name="claim", args=args, msg_id=msg_id, trace_id=TRACE, limit_s=10.0
                )
            )

        process.calls.callbacks[call] = on_result
        await process.enter(request)

    def violations(self) -> list[str]:
        """Describe each key whose state differs from what its claimant concluded. Call this after healing."""
        if self._world.tier < Tier.B or any(host.store_number != 1 for host in self._hosts):
            return []
        wrong = [one for one in self._attempts if one.is_granted is not None and one.is_granted != _is_held(one)]
        wrong = [one for one in wrong if not _stays_with_claimant(one)]
        cut_off = self._world.history.cut_off
        stranded = [one for one in wrong if not one.is_granted and cut_off & {one.host.name, one.arbiter.name}]
        self._must_lapse = [one for one in stranded if one.arbiter.name not in cut_off]
        return [
            f"claim: {attempt.key} is {'free' if attempt.is_granted else 'held'}, and its claimant does not know"
            for attempt in wrong
            if attempt not in stranded
        ]

    def unlapsed(self) -> list[str]:
        """Describe each of `_must_lapse` that nobody can take over. Call this after all deadlines have passed."""
        return [f"claim: {one.key} of a revoked host never lapses" for one in self._must_lapse if not _has_lapsed(one)]


def _has_lapsed(attempt: _Attempt) -> bool:
    claims = attempt.arbiter.process.executor.gateway.components.claims
    return attempt.key not in claims.rows or claims.is_lapsed(claims.rows[attempt.key], attempt.arbiter.clock.now())


def _stays_with_claimant(attempt: _Attempt) -> bool:
    """A grant can outlive a crash that loses its cancellation. That is safe, since no other entity gets the key."""
    return attempt.crashed_before_cancelling and _holder(attempt) == attempt.claimant


def _has_stored_cancellation(host: Host, msg_id: MsgId) -> bool:
    return host.disk.execute("SELECT 1 FROM due WHERE id = ?", (msg_id,)).fetchone() is not None


def _is_held(attempt: _Attempt) -> bool:
    return bool(_holder(attempt))


def _holder(attempt: _Attempt) -> str:
    row = attempt.arbiter.disk.execute("SELECT holder FROM claim WHERE key = ?", (attempt.key,)).fetchone()
    return row[0] if row else ""
