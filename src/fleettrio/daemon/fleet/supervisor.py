"""Reconnect to the broker, with exponential back-off and jitter, until the daemon stops.

No session is opened while the store rejects writes, because consumed messages could not be stored, or while another
machine uses this host's key.
"""

import trio

from fleettrio._util.observe import get_logger
from fleettrio.daemon.fleet.backoff import MAX_RETRY_S, SESSION_ERRORS, Backoff
from fleettrio.daemon.fleet.close_cause import session_closed
from fleettrio.daemon.fleet.session import Session, run_session
from fleettrio.errors import first_of

log = get_logger("supervisor")


async def run_supervisor(session: Session, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
    """Keep a session open until `session.stopping` is set.

    Cancellation closes the session within a time limit. Unexpected exceptions propagate.
    """
    task_status.started()
    backoff, epoch, cause = Backoff(), 0, ""
    while not session.stopping.is_set():
        if session.realm.gateway.offline_reason:
            await _wait_offline(session, MAX_RETRY_S / 5)
            continue
        epoch += 1
        lost: BaseException | None = None
        try:
            await run_session(session, epoch)
        except* SESSION_ERRORS as group:
            lost = first_of(group)
        if lost is None:
            continue
        closed = session_closed(epoch, lost, str(lost))
        if not closed.cause == cause == "ssh-down":  # a line a second for a weekend would replace the whole log
            log.warning("session lost", epoch=epoch, coordinator=session.is_coordinator, reason=str(lost))
        cause = closed.cause
        await session.realm.handle(closed)
        await _wait_offline(session, backoff.next_delay(lost))


async def _wait_offline(session: Session, seconds: float) -> None:
    """Wait for the next attempt. Stored messages are delivered meanwhile, under the fleet file that this host has."""
    if session.distributor:
        await session.distributor.stop_holding()
    with trio.move_on_after(seconds):
        await session.stopping.wait()
