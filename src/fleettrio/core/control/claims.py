"""Claims: exclusive leases on work keys, so that two agents do not do the same work.

The first entity to claim a key holds it. Later claimants learn who the holder is.

    free ──claim──► held ──release, holder gone──► free
                     │ ▲
       holder absent │ │ claim by the same holder
       for 10 min    ▼ │
                   lapsed ──claim --lapsed──► held by another entity, with the next fence

Rules:
1. Each key has one arbiter, the host that grants it: the host named in the key (`beta:issue-149`), else the host whose
   message carries the claim, else the host where the claim is made. An unreachable arbiter is an error; no other host
   decides in its place.
2. A claim stays valid while its holder is idle, working or blocked, and lapses 10 minutes after that. A lapsed key
   changes hands only on explicit request. A restart of the arbiter may add a minute (`core.fleet.peer_records`).
3. Every grant has a fence (a fencing token) higher than all earlier ones on this host. Operations by a former holder or
   with an old fence fail.
4. A claim is stored before it is reported.
5. A grant is revoked if the claimant stopped waiting for the result, so that no entity holds a key unknowingly. It
   stands if the same entity has claimed the key again in the meantime.
6. A message that carries a claim is delivered only to the holder, and fails as `claimed-by` for other recipients. If
   the arbiter is not in the fleet, the message is not sent, and one that arrives anyway fails as `claim-undecided`.
"""

import hashlib
from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from fleettrio.core.control.rpc import ProcedureError, Response, Rpc, Undo
from fleettrio.core.fleet.roster import Roster
from fleettrio.core.inbound.gate import Decision, End, Hold
from fleettrio.core.inbound.inbox import Inbox
from fleettrio.core.inbound.push import UNAVAILABLE_STATUSES
from fleettrio.core.model.actions import Action, RecordClaim
from fleettrio.core.model.envelopes import GatewayIdentity
from fleettrio.core.model.handlers import TimerHandlers
from fleettrio.core.model.rows import Claim, InboxRow, InboxState, Key
from fleettrio.core.model.timers import Timers
from fleettrio.ids import Gid, HostId, MsgId, Now, Seconds, WallMs
from fleettrio.wire.gids import derive_gid, is_gid, new_msg_id

LEASE_MS = 10 * 60 * 1000
ANNOUNCED_MS = 15_000
"""Time within which a new entity's presence reaches every host that gets its gateway's heartbeats."""
MAX_CLAIMS = 100_000
MAX_LISTED = 200
MAX_KEY_LENGTH = 200

RETRY_S = 5.0
MAX_CACHED_DECISIONS = 1_000
CLAIMED_BY, CLAIM_UNDECIDED = "claimed-by", "claim-undecided"


def split_key(key: str) -> tuple[HostId | None, str]:
    """Split `host:key` into the arbiter and the bare key. The arbiter is None if there is no prefix."""
    host, colon, bare = key.partition(":")
    return (HostId(host), bare) if colon and bare else (None, key)


def no_such_arbiter(host: HostId) -> str:
    """Return the error text for a key whose arbiter is not in the fleet."""
    return f"host {host!r} is not in the fleet; the part of a key before the colon names the host that grants it"


def arbiter_hint(key: str, me: HostId) -> str:
    """Return the hint for that error. The colon may be part of the work item's name, as in `issue:#149`."""
    return f"if the colon is part of the key, put this host in front: {f'{me}:{key}'!r}; otherwise correct the host"


def key_problem(key: str) -> str:
    """Return why a bare key from a local client is invalid, or "" if it is valid."""
    if not 0 < len(key) <= MAX_KEY_LENGTH or not key.isprintable() or key != key.strip():
        return f"a key must be 1 to {MAX_KEY_LENGTH} printable characters, with no leading or trailing whitespace"
    return f"{key!r} has no key after the colon" if key.endswith(":") else ""


class Claims:
    """The arbiter for this host's keys. Serves the RPC procedures `claim`, `release` and `claims`."""

    def __init__(self, me: GatewayIdentity, roster: Roster, rpc: Rpc, restored: Sequence[Claim]) -> None:
        self._me = me
        self._roster = roster
        self.rows: dict[str, Claim] = {claim.key: claim for claim in restored if claim.holder}
        """The claims that are held. A released claim stays only in the store, where it preserves the highest fence."""
        self._fence = max((claim.fence for claim in restored), default=0)
        rpc.register("claim", self._on_claim, Undo(_describe_grant, self._revoke))
        rpc.register("release", self._on_release)
        rpc.register("claims", self._on_list)

    # --- granting and releasing

    def claim(
        self, key: str, gid: Gid, host: HostId, now: Now, *, take_lapsed: bool = False
    ) -> tuple[Claim, list[Action]]:
        """Try to claim `key` for `gid`, and return the resulting claim, which may have another holder.

        Raises `ProcedureError` if the key is new and `MAX_CLAIMS` keys are already held.
        """
        known = self.rows.get(key)
        if known is not None and not self._is_gone(known, now):
            if known.holder != gid and not (take_lapsed and self.is_lapsed(known, now)):
                return known, []
            if known.holder == gid:
                lease = WallMs(max(_lease(now), known.lease + 1))  # `_revoke` detects a renewal by the changed lease
                return self._record(msgspec.structs.replace(known, lease=lease), known)
        freed = self._make_room(now) if known is None else []
        self._fence += 1
        granted = Claim(key=key, holder=gid, host=host, fence=self._fence, at=now.wall, lease=_lease(now))
        return granted, [*freed, *self._record(granted, known)[1]]

    def release(self, key: str, gid: Gid, fence: int | None, now: Now) -> list[Action]:
        """Release a claim. Raises `ProcedureError` if `gid` does not hold it or `fence` is out of date."""
        known = self.rows.get(key)
        if known is None:
            raise ProcedureError(f"{key!r} is not claimed")
        if known.holder != gid:
            raise ProcedureError(f"{key!r} is held by {self._address(known)} (fence {known.fence})")
        if fence is not None and fence != known.fence:
            raise ProcedureError(f"{key!r} has been granted again: the current fence is {known.fence}, not {fence}")
        return self._free(known, now)

    def release_all(self, gid: Gid, now: Now) -> list[Action]:
        """Release all claims of a local entity that has been removed."""
        held = [claim for claim in self.rows.values() if claim.holder == gid]
        return [action for claim in held for action in self._free(claim, now)]

    def is_lapsed(self, claim: Claim, now: Now) -> bool:
        """Return whether the claim's holder has been absent for longer than `LEASE_MS`."""
        seen = self._last_seen(claim, now)
        return now.wall > max(claim.lease, 0 if seen is None else seen + LEASE_MS)

    def undo(self, action: RecordClaim, _: Now) -> None:
        """Roll back a change that the store failed to write."""
        if action.before is None:
            self.rows.pop(action.claim.key, None)
        else:
            self.rows[action.claim.key] = action.before

    # --- helpers

    def _record(self, claim: Claim, before: Claim | None) -> tuple[Claim, list[Action]]:
        self.rows[claim.key] = claim
        return claim, [RecordClaim(claim, before)]

    def _free(self, claim: Claim, now: Now) -> list[Action]:
        del self.rows[claim.key]
        return [RecordClaim(msgspec.structs.replace(claim, holder=Gid(""), at=now.wall, lease=now.wall), claim)]

    def _make_room(self, now: Now) -> list[Action]:
        """At the limit, release the claims of removed agents. Raises `ProcedureError` if there are none."""
        if len(self.rows) < MAX_CLAIMS:
            return []
        if gone := [claim for claim in self.rows.values() if self._is_gone(claim, now)]:
            return [action for claim in gone for action in self._free(claim, now)]
        raise ProcedureError(f"{self._me.host} has reached its limit of {MAX_CLAIMS} held keys; release some first")

    def _last_seen(self, claim: Claim, now: Now) -> WallMs | None:
        """Return when the holder was last present, or None if the holder is unknown."""
        if entity := self._roster.entities.get(claim.holder):
            return entity.since if entity.status in UNAVAILABLE_STATUSES else now.wall
        other, peer = self._roster.remote_entities.get(claim.holder), self._roster.peers.get(claim.host)
        if other is None or peer is None:
            return None
        seen = max(peer.heard_at, self._roster.maybe_seen_until.get(claim.host, peer.heard_at))
        return min(other.since, seen) if other.status in UNAVAILABLE_STATUSES else seen

    def _is_gone(self, claim: Claim, now: Now) -> bool:
        """Return whether the holder is missing from the complete roster of its host.

        A remote agent's claim can arrive before its first presence message, so its absence counts only from
        `ANNOUNCED_MS` after the grant.
        """
        if claim.host == self._me.host:
            return claim.holder not in self._roster.entities
        if claim.host in self._roster.bridged:
            return False  # its latest directory may have been lost, so the claim can only lapse
        peer = self._roster.peers.get(claim.host)
        if peer is None or peer.roster_rev < 0 or claim.holder in self._roster.remote_entities:
            return False
        return peer.heard_at > claim.lease - LEASE_MS + ANNOUNCED_MS

    def _address(self, claim: Claim) -> str:
        return self._roster.address(claim.holder, claim.host)

    # --- RPC procedures, for remote and local callers

    def _on_claim(self, host: HostId, args: Mapping[str, Any], now: Now) -> tuple[Any, list[Action]]:
        key, gid = self._parse_args(host, args)
        newest = self._fence
        claim, actions = self.claim(key, gid, host, now, take_lapsed=args.get("lapsed") is True)
        return self._describe(claim, now) | {"granted": claim.holder == gid, "new": claim.fence > newest}, actions

    def _revoke(self, grant: str, now: Now) -> list[Action]:
        """Revoke the grant that `_describe_grant` described, unless it has been renewed since."""
        _, fence, _, key = grant.split(" ", 3)
        known = self.rows.get(key)
        if known is None or known.fence != int(fence) or known.lease != known.at + LEASE_MS:
            return []
        return self._free(known, now)

    def _on_release(self, host: HostId, args: Mapping[str, Any], now: Now) -> tuple[Any, list[Action]]:
        key, gid = self._parse_args(host, args)
        fence = args.get("fence")
        actions = self.release(key, gid, fence if isinstance(fence, int) else None, now)
        return {"key": key}, actions

    def _on_list(self, host: HostId, args: Mapping[str, Any], now: Now) -> tuple[Any, list[Action]]:
        held = [claim for claim in self.rows.values() if not self._is_gone(claim, now)]
        listed = sorted(held, key=lambda claim: claim.key)[:MAX_LISTED]
        return {"claims": [self._describe(claim, now) for claim in listed], "cut": len(held) > len(listed)}, []

    def _parse_args(self, host: HostId, args: Mapping[str, Any]) -> tuple[str, Gid]:
        """Return the validated key and claimant. The claimant must belong to the calling host."""
        key, gid, salt = args.get("key"), args.get("gid"), args.get("salt")
        if not isinstance(key, str) or not 0 < len(key) <= MAX_KEY_LENGTH or not key.isprintable():
            raise ProcedureError(f"a key must be 1 to {MAX_KEY_LENGTH} printable characters")
        if not isinstance(gid, str) or not isinstance(salt, bytes) or not is_gid(gid) or len(salt) != 16:
            raise ProcedureError("a claim must identify the claimant with `gid` and `salt`")
        if derive_gid(self._me.fleet_id, host, salt) != gid:
            raise ProcedureError(f"the claimant does not belong to host {host}")
        return key, Gid(gid)

    def _describe(self, claim: Claim, now: Now) -> dict[str, Any]:
        return {
            "key": claim.key,
            "holder": str(claim.holder),
            "name": self._address(claim),
            "fence": claim.fence,
            "at": int(claim.at),
            "lapsed": self.is_lapsed(claim, now),
        }


def _describe_grant(result: Any) -> str:
    """Describe the result of the `claim` procedure if it is a new grant. The text is stored, so its form is fixed."""
    return f"fence {result['fence']} on {result['key']}" if result["new"] else ""


def _lease(now: Now) -> WallMs:
    return WallMs(now.wall + LEASE_MS)


class ClaimGate:
    """Acquires a message's claim at delivery time, so that only the key's holder receives the message.

    Rules:
    1. The claim is requested only when the agent is ready for the message. A busy agent must not reserve work that
       others could start.
    2. A remote arbiter is called once per delivery attempt, and its decision is cached until the message is delivered
       or ends. Later messages from the same sender wait until the first call returns or fails.
    3. An unresponsive arbiter is retried. The message stays queued and later messages overtake it, since ordering
       applies only to deliverable messages.
    4. If the arbiter is not in the fleet, the message fails as `claim-undecided`.
    5. If the message ends before the decision is used, for example because it was recalled, the call is cancelled.
    """

    def __init__(
        self, me: GatewayIdentity, roster: Roster, inbox: Inbox, claims: Claims, rpc: Rpc, timers: Timers
    ) -> None:
        self._me = me
        self._roster = roster
        self._inbox = inbox
        self._claims = claims
        self._rpc = rpc
        self._timers = timers
        self._decisions: dict[Key, Decision | None] = {}
        """Per message with a remote arbiter: None if granted, `End` if denied, `Hold` while undecided."""
        self._unanswered: set[Key] = set()
        """Messages whose latest call to the arbiter failed (rule 3)."""
        self._calls: dict[Key, MsgId] = {}
        """The call of each message whose decision is awaited, or granted but not yet used (rule 5)."""
        self._call_count = 0
        self.timer_handlers: TimerHandlers = {"claim": self._retry, "claim-unused": self._cancel_unused}

    def check(self, row: InboxRow, _now: Now) -> Decision | None:
        """Hold a message while its claim is undecided, and fail it if the claim was denied or has no arbiter."""
        if not row.claim:
            return None
        arbiter, _ = _arbiter_of(row)
        if not self._roster.is_fleet_host(arbiter):
            return End(InboxState.FAILED, CLAIM_UNDECIDED, f"host {arbiter!r} is not in the fleet")
        return self._decisions.get(row.key)

    def acquire(self, row: InboxRow, now: Now) -> tuple[Decision | None, list[Action]]:
        """Claim the key of a message that is about to be delivered. A decision of None allows the delivery."""
        if not row.claim:
            return None, []
        arbiter, key = _arbiter_of(row)
        if arbiter == self._me.host:
            return self._claim_locally(row, key, now)
        row_key = row.key
        if row_key in self._decisions:  # granted, or the gate would have stopped the message
            self._forget(row_key)
            self._calls.pop(row_key, None)
            return None, []
        if len(self._decisions) > MAX_CACHED_DECISIONS:
            for gone in self._decisions.keys() - self._inbox.rows.keys():  # messages that have since ended
                self._forget(gone)
        self._decisions[row_key] = Hold(
            f"waiting for {arbiter} to decide the claim on {key!r}", allows_overtaking=row_key in self._unanswered
        )
        actions = self._call_arbiter(row, arbiter, key, now)
        return self._decisions[row_key], actions  # already updated if the call failed immediately

    def _forget(self, row_key: Key) -> None:
        self._decisions.pop(row_key, None)
        self._unanswered.discard(row_key)

    def _claim_locally(self, row: InboxRow, key: str, now: Now) -> tuple[Decision | None, list[Action]]:
        try:
            claim, actions = self._claims.claim(key, row.gid, self._me.host, now)
        except ProcedureError as failure:
            return Hold(str(failure)), []
        if claim.holder == row.gid:
            return None, actions
        return self._denied(self._roster.address(claim.holder, claim.host)), actions

    @staticmethod
    def _denied(holder: str) -> End:
        return End(InboxState.FAILED, CLAIMED_BY, holder)

    def _call_arbiter(self, row: InboxRow, arbiter: HostId, key: str, now: Now) -> list[Action]:
        entity, row_key = self._roster.entities[row.gid], row.key
        self._call_count += 1
        seed = hashlib.blake2b(f"{row.msg_id} {row.gid} {self._call_count}".encode(), digest_size=10).digest()

        def on_result(response: Response, now: Now) -> list[Action]:
            if response.error or not isinstance(response.value, dict):
                error = response.error or f"{arbiter} sent a malformed response"
                self._unanswered.add(row_key)
                self._decisions[row_key] = Hold(
                    f"{arbiter} has not decided the claim on {key!r}: {error}", allows_overtaking=True
                )
                self._timers.set(("claim", row.msg_id, row.gid), Seconds(now.mono + RETRY_S))
                return []
            result = response.value
            is_granted = result.get("granted") is True
            self._decisions[row_key] = None if is_granted else self._denied(str(result.get("name", "another"))[:96])
            self._unanswered.discard(row_key)
            if not is_granted:
                self._calls.pop(row_key, None)
            return self._inbox.intake.release([row.gid], now)

        args = {"key": key, "gid": str(row.gid), "salt": entity.salt}
        msg_id = self._calls[row_key] = new_msg_id(now.wall, seed)
        self._timers.set_if_unset(("claim-unused",), Seconds(now.mono + RETRY_S))
        return self._rpc.call(arbiter, "claim", args, on_result, now, msg_id=msg_id, trace_id=row.trace_id)

    def _cancel_unused(self, _: tuple[str, ...], now: Now) -> list[Action]:
        """Cancel the calls of the messages that have ended, and check the others again later."""
        ended = [self._calls.pop(row_key) for row_key in list(self._calls) if row_key not in self._inbox.rows]
        if self._calls:
            self._timers.set(("claim-unused",), Seconds(now.mono + RETRY_S))
        return [action for msg_id in ended for action in self._rpc.cancel(msg_id, now)]

    def _retry(self, name: tuple[str, ...], now: Now) -> list[Action]:
        """Drop the cached failure, so that the next delivery attempt calls the arbiter again."""
        msg_id, gid = MsgId(name[0]), Gid(name[1])
        self._decisions.pop((msg_id, gid), None)
        return self._inbox.intake.release([gid], now)


def _arbiter_of(row: InboxRow) -> tuple[HostId, str]:
    named, key = split_key(row.claim)
    return named or row.from_host, key
