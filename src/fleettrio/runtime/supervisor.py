"""Reconnect to the broker, with exponential back-off and jitter, until the daemon stops.

The delay grows from 0.2 s to 5 s. It is capped at 1 s while the port refuses connections, so that a restarted broker is
found quickly. No session is opened while the store rejects writes, because consumed messages could not be stored, or
while another machine uses this host's key.
"""

from __future__ import annotations

import random

import trio

from fleettrio.broker.port import ConsumerLocked, QueueMismatch, is_login_refused
from fleettrio.core.model.events import CloseCause, SessionClosed
from fleettrio.errors import CallTimedOut, ConfigError, PortRefused, QueueUnavailable, SessionLost, first_of
from fleettrio.observe import get_logger
from fleettrio.runtime.session import Session, run_session

__all__ = ("close_cause", "run_supervisor")

FIRST_RETRY_S, MAX_RETRY_S, MAX_REFUSED_RETRY_S = 0.2, 5.0, 1.0
STEADY_S = 10.0
"""A session that lasts this long resets the back-off."""

log = get_logger("supervisor")


async def run_supervisor(session: Session, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
    """Keep a session open until `session.stopping` is set.

    Cancellation closes the session within a time limit. Unexpected exceptions propagate.
    """
    task_status.started()
    wait_s, epoch = FIRST_RETRY_S, 0
    while not session.stopping.is_set():
        if session.realm.gateway.offline_reason:
            await _pause(MAX_RETRY_S / 5, session.stopping)
            continue
        epoch += 1
        began = trio.current_time()
        lost: BaseException | None = None
        try:
            await run_session(session, epoch)
        except* (SessionLost, ConsumerLocked, QueueMismatch, ConfigError) as group:
            # ConsumerLocked: another gateway holds this host's control queue, or a dead one's lock has not expired yet.
            # ConfigError: the password and CA files are read on every connect, so that they can be rotated.
            lost = first_of(group)
        if lost is None:
            continue
        log.warning("session lost", epoch=epoch, coordinator=session.is_coordinator, reason=str(lost))
        await session.realm.handle(SessionClosed(epoch, str(lost), close_cause(lost)))
        if trio.current_time() - began > STEADY_S:
            wait_s = FIRST_RETRY_S
        max_s = MAX_REFUSED_RETRY_S if isinstance(lost, PortRefused) else MAX_RETRY_S
        wait_s = min(wait_s, max_s)
        await _pause(wait_s * random.uniform(0.8, 1.2), session.stopping)  # noqa: S311 - not for secrets
        wait_s *= 2


def close_cause(error: BaseException) -> CloseCause:
    """Classify the error that ended a session."""
    if isinstance(error, ConsumerLocked) and error.in_use:
        return "host-id-in-use"  # a locked inbox does not end the session, so this is one of the host's own queues
    if isinstance(error, QueueUnavailable | CallTimedOut):
        return "queue-unavailable"
    if isinstance(error, QueueMismatch):
        return "queue-mismatch"
    return "login-refused" if is_login_refused(error) else ""


async def _pause(seconds: float, stopping: trio.Event) -> None:
    with trio.move_on_after(seconds):
        await stopping.wait()
