"""Tell a slow data lane from a dead one. The control lane is checked by the echo of this host's own heartbeat."""

import trio

from fleettrio.core.fleet.link import CONFIRM_LIMIT_S, LinkState
from fleettrio.core.fleet.presence import ECHO_TIMEOUT_S
from fleettrio.core.model.events import HeartbeatDue
from fleettrio.daemon.fleet.realm import Realm
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.runtime.session_ports import SessionPorts
from fleettrio.errors import SessionLost

_BUSY_POLL_S, _IDLE_POLL_S = 0.25, 1.0
_PROBE_AFTER_S = CONFIRM_LIMIT_S / 2


async def run_lane_watch(ports: SessionPorts, realm: Realm, heartbeat_s: int) -> None:
    """Poll the publish windows until cancelled. Raise `SessionLost` if only the data lane falls silent."""
    control, data = ports.control, ports.data
    silence_limit_s = max(ECHO_TIMEOUT_S, 1.5 * heartbeat_s)
    probed_at = realm.clock.now().mono
    while True:
        await trio.sleep(_BUSY_POLL_S if data.window.is_busy else _IDLE_POLL_S)
        now = realm.clock.now().mono
        control.window.poll(now)
        data.window.poll(now)
        if control.broker.traffic.silent_since - data.broker.traffic.silent_since > silence_limit_s:
            raise SessionLost(f"a data connection received nothing for {silence_limit_s:.0f} s")
        # A tunnel's buffer hides progress. A confirmed heartbeat shows that the broker can still take new sends.
        is_due = min(data.window.stalled_s(now), now - probed_at) >= _PROBE_AFTER_S
        if is_due and isinstance(realm, Executor) and realm.link.state is LinkState.UP:
            probed_at = now
            await realm.handle(HeartbeatDue())
