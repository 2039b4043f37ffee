"""Estimate the clock offsets of other hosts without mistaking a late heartbeat for a clock that is behind.

A heartbeat's timestamp minus its arrival time is the offset minus the transit time, so it is only a lower bound. The
response to a PING gives an upper bound: it was written after the PING was sent. A clock counts as behind only as far as
such a response has proved it.

In a large fleet a heartbeat also waits for its batch, so the best of the recent lower bounds is used.
"""

from collections import defaultdict, deque

import msgspec

from fleettrio.core.fleet.link import BrokerLink, ForControl
from fleettrio.core.fleet.roster import Roster
from fleettrio.core.model.actions import Action, RecordPeer
from fleettrio.core.model.envelopes import GatewayIdentity, control
from fleettrio.ids import HostId, Now, TraceId
from fleettrio.wire.bodies import PingBody
from fleettrio.wire.envelope import Envelope, Kind

TOLERANCE_MS = 2_000
"""A transit time up to this long is not worth a probe."""
PROBE_INTERVAL_S = 30.0
BATCH_DELAY_MS = 300
"""A larger drop between two heartbeats is not explained by batching, so the clock may have been set back."""
RECENT_HEARTBEATS = 12
_PROBE_PREFIX = "c10c" * 4
"""Starts the trace id of a probe. Both a PONG and a refusal repeat that id."""


class _Probe(msgspec.Struct, frozen=True):
    trace_id: TraceId
    sent: Now


class ClockOffsets:
    """Derives offsets from heartbeats, and probes the hosts whose heartbeats seem too old."""

    def __init__(self, me: GatewayIdentity, link: BrokerLink, roster: Roster) -> None:
        self._me = me
        self._link = link
        self._roster = roster
        self._proven_ms: dict[HostId, int] = {}
        """An upper bound on each host's offset, or zero if its clock is not known to be behind."""
        self._probes: dict[HostId, _Probe] = {}
        self._recent_ms: dict[HostId, deque[int]] = defaultdict(lambda: deque(maxlen=RECENT_HEARTBEATS))

    def estimate(self, heartbeat: Envelope, now: Now) -> tuple[int, list[Action]]:
        """Return the offset of the heartbeat's host in milliseconds, and a probe if one is needed."""
        host, apparent_ms = heartbeat.host, heartbeat.ts - now.wall
        proven_ms = self._proven_ms[host] = min(0, max(apparent_ms, self._proven_ms.get(host, 0)))
        if apparent_ms >= proven_ms - TOLERANCE_MS:
            recent = self._recent_ms[host]
            recent.append(apparent_ms)
            return max([each for each in recent if each <= apparent_ms + BATCH_DELAY_MS]), []
        last = self._probes.get(host)
        if not self._link.is_open or (last and now.mono < last.sent.mono + PROBE_INTERVAL_S):
            return proven_ms, []
        probe = self._probes[host] = _Probe(TraceId(f"{_PROBE_PREFIX}{now.wall:016x}"), now)
        ping = control(self._me, Kind.PING, host, trace_id=probe.trace_id, now=now)
        return proven_ms, [self._link.publish(ForControl(), ping, PingBody(at=now.wall).to_bytes())]

    def on_response(self, response: Envelope, now: Now) -> list[Action] | None:
        """Apply a PONG or a refusal. Return None if it does not respond to a probe."""
        if not response.trace_id.startswith(_PROBE_PREFIX):
            return None
        host = response.host
        probe = self._probes.get(host)
        if probe is None or probe.trace_id != response.trace_id or host not in self._roster.peers:
            return []
        lower_ms = response.ts - now.wall
        proven_ms = self._proven_ms[host] = min(0, lower_ms + round((now.mono - probe.sent.mono) * 1000))
        return [RecordPeer(self._roster.note_offset(host, max(lower_ms, proven_ms)))]
