"""Resend the cancel of an RPC call until the called host acknowledges it.

    call with an undo function ──stored──► open ──response──► (deleted)
                                            │ timeout, client gone, daemon restart
                                            ▼
                                        cancelled ──acknowledged, or 48 h old──► (deleted)

Rules:
1. The call is stored as a job before it is published, and deleted in the transaction that reports its result. Any job
   that is found at start-up therefore belongs to a call whose result was never reported.
2. A cancel is resent whenever the host comes online, and with exponential backoff in between.
3. Cancels are also resent ahead of each new call to the host, so that the new call does not build on the effect of a
   cancelled one.
"""

from collections.abc import Iterable

from fleettrio.core.fleet.link import ForControl
from fleettrio.core.fleet.links import Links
from fleettrio.core.model.actions import Action, DropJob, RecordJob
from fleettrio.core.model.envelopes import GatewayIdentity, control
from fleettrio.core.model.handlers import TimerHandlers
from fleettrio.core.model.rows import ScheduledJob
from fleettrio.core.model.timers import HostRetries, Timers
from fleettrio.ids import HostId, MsgId, Now, Seconds, TraceId
from fleettrio.wire.bodies import RpcBody
from fleettrio.wire.envelope import Kind

CANCEL = "cancel"
"""The `what` of a job that cancels a call. Its `request` holds the host and the trace id."""
FIRST_RETRY_S, MAX_RETRY_S = 5.0, 3_600.0
MAX_RESENT = 16
"""Only the newest cancels are sent in one round, because they pile up while a host refuses this host's calls."""
KEEP_MS = 48 * 60 * 60 * 1000
"""How long the called host keeps its record of a call, without which it cannot undo it."""


class Cancels:
    """Stores the calls that may need cancelling, and delivers their cancels."""

    def __init__(
        self, me: GatewayIdentity, links: Links, timers: Timers, retries: HostRetries, restored: Iterable[ScheduledJob]
    ) -> None:
        self._me = me
        self._links = links
        self._timers = timers
        self._unacknowledged = {job.id: job for job in restored}
        retries.on_return(self.resend)
        self.timer_handlers: TimerHandlers = {"cancel": lambda name, now: self.resend(HostId(name[0]), now)}

    def job(self, host: HostId, msg_id: MsgId, trace_id: TraceId, now: Now) -> ScheduledJob:
        """Build the job that cancels a call. The caller stores it, and deletes it if the call completes."""
        request = f"{host} {trace_id}".encode()
        return ScheduledJob(id=msg_id, what=CANCEL, at=now.wall, sender=self._me.gid, made_at=now.wall, request=request)

    def add(self, job: ScheduledJob) -> None:
        """Include a stored job in the next `resend` to its host."""
        self._unacknowledged[job.id] = job

    def send(self, job: ScheduledJob, now: Now) -> list[Action]:
        """Store a job and send its cancel."""
        self.add(job)
        return [RecordJob(job), *self.resend(_address(job)[0], now)]

    def resend(self, host: HostId, now: Now) -> list[Action]:
        """Send the unacknowledged cancels for `host`, and drop those that are too old."""
        jobs = [job for job in self._unacknowledged.values() if _address(job)[0] == host]
        too_old = [job for job in jobs if now.wall - job.made_at >= KEEP_MS]
        actions: list[Action] = [DropJob(self._unacknowledged.pop(job.id)) for job in too_old]
        recent = [job for job in jobs if job.id in self._unacknowledged][-MAX_RESENT:]
        if not recent:
            return actions
        age_s = (now.wall - max(job.made_at for job in recent)) / 1000
        self._timers.set(("cancel", host), Seconds(now.mono + min(max(age_s, FIRST_RETRY_S), MAX_RETRY_S)))
        if self._links.link_for(host, Kind.RPC).is_open:
            for job in recent:
                envelope = control(self._me, Kind.RPC, host, trace_id=_address(job)[1], now=now, re=job.id)
                actions.append(self._links.publish(ForControl(), envelope, RpcBody(cancel=True).to_bytes()))
        return actions

    def acknowledged(self, host: HostId, msg_id: MsgId) -> list[Action]:
        """Delete the job of a call that `host` has cancelled."""
        job = self._unacknowledged.get(msg_id)
        if job is None or _address(job)[0] != host:
            return []
        return [DropJob(self._unacknowledged.pop(msg_id))]


def _address(job: ScheduledJob) -> tuple[HostId, TraceId]:
    host, trace_id = job.request.decode().split()
    return HostId(host), TraceId(trace_id)
