"""List and cancel scheduled sends. Until it is due, a scheduled send exists only as a job on this host."""

from __future__ import annotations

from collections.abc import Sequence

from fleettrio.core.fleet.roster import Target
from fleettrio.core.model.requests import ScheduleCancelled
from fleettrio.core.model.rows import ScheduledJob
from fleettrio.core.outbound.scheduler import SEND, Scheduler
from fleettrio.daemon.api.views.files import file_views
from fleettrio.daemon.api.views.messages import PREVIEW
from fleettrio.daemon.api.views.times import dated
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.store.queries import MIN_ID_CHARS
from fleettrio.ids import Gid, short_id
from fleettrio.schema import MessageView
from fleettrio.transports.text.sanitise import one_line

__all__ = ("ScheduledSends",)


class ScheduledSends:
    """Presents the scheduler's send jobs as messages."""

    def __init__(self, executor: Executor) -> None:
        self._executor = executor
        self._gateway = executor.gateway

    def visible_to(self, gid: Gid) -> list[ScheduledJob]:
        """Return the scheduled sends of `gid`, earliest first. The operator sees all of this host's."""
        human = self._gateway.settings.me.human
        mine = [job for job in self._gateway.scheduler if job.what == SEND and gid in (job.sender, human)]
        return sorted(mine, key=lambda job: job.at)

    def find(self, message_id: str, gid: Gid) -> ScheduledJob | None:
        """Find a job by full id or a suffix of at least 4 characters. Return None unless exactly one matches."""
        if len(message_id) < MIN_ID_CHARS:
            return None
        found = [job for job in self.visible_to(gid) if job.id.endswith(message_id)]
        return found[0] if len(found) == 1 else None

    def latest(self, gid: Gid) -> ScheduledJob | None:
        """Return the send that `gid` scheduled most recently."""
        mine = (job for job in self._gateway.scheduler if job.what == SEND and job.sender == gid)
        return max(mine, key=lambda job: (job.made_at, job.id), default=None)

    async def cancel(self, job: ScheduledJob) -> list[MessageView]:
        """Cancel a job and return its views. If it became due in the meantime, the views are unchanged."""
        call = self._executor.calls.new()
        await self._executor.handle(ScheduleCancelled(call, job.id))
        cancelled = await self._executor.calls.result(call)
        return self.views([job], is_cancelled=cancelled is not None)

    def views(self, jobs: Sequence[ScheduledJob], *, is_cancelled: bool = False) -> list[MessageView]:
        return [view for job in jobs for view in self._job_views(job, is_cancelled=is_cancelled)]

    def _job_views(self, job: ScheduledJob, *, is_cancelled: bool) -> list[MessageView]:
        roster, me = self._gateway.roster, self._gateway.settings.me
        at = dated(job.at, self._executor.clock.now().wall)
        views, recipients = [], Scheduler.recipients(job)
        body = Scheduler.body(job) if recipients else b""
        for msg_id, address in recipients:
            pool = address if Scheduler.is_for_pool(job) else ""
            target = None if pool else roster.resolve(address)
            recipient = f"{target.name}@{target.host}" if isinstance(target, Target) else address
            sentence = f"scheduled for {recipient} at {at}; cancel with `fleettrio cancel {short_id(msg_id)}`"
            if is_cancelled:
                sentence = f"cancelled before it was sent to {recipient}"
            views.append(
                MessageView(
                    msg_id=msg_id,
                    short=short_id(msg_id),
                    kind="SEND",
                    direction="out",
                    sender=roster.address(job.sender, me.host),
                    recipient=recipient,
                    gid=target.gid if isinstance(target, Target) else "",
                    state="recalled" if is_cancelled else "scheduled",
                    reason="",
                    detail="",
                    sentence=sentence,
                    trace_id="",
                    ts=job.made_at,
                    expires_at=0,
                    at=job.at,
                    via="",
                    size=len(body),
                    re=None,
                    answered_by=None,
                    exit_code=0,
                    host=me.host,
                    sender_gid=job.sender,
                    pool=pool,
                    preview=one_line(body[:400], PREVIEW),
                    files=file_views(Scheduler.files(job)),
                )
            )
        return views
