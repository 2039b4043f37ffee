"""Classify the error that ended a broker session, so that `status` and `doctor` can give the right advice."""

from fleettrio.core.fleet.link import QUEUES_IN_USE
from fleettrio.core.model.events import CloseCause, SessionClosed
from fleettrio.daemon.broker.port import ConsumerLocked, QueueMismatch, is_login_refused
from fleettrio.errors import (
    CallTimedOut,
    CertificateRejected,
    ConfigError,
    FleetTrioError,
    HostNotFound,
    PermissionRefused,
    QueueUnavailable,
    SshLinkDown,
    TlsMismatch,
    TopologyMissing,
    VirtualHostRefused,
)

_CAUSES: dict[type[BaseException], CloseCause] = {
    ConfigError: "settings-unusable",
    VirtualHostRefused: "virtual-host-refused",
    PermissionRefused: "permission-refused",
    CertificateRejected: "certificate-rejected",
    TlsMismatch: "tls-mismatch",
    HostNotFound: "host-not-found",
    QueueUnavailable: "queue-unavailable",
    CallTimedOut: "queue-unavailable",
    QueueMismatch: "queue-mismatch",
    TopologyMissing: "topology-missing",
    SshLinkDown: "ssh-down",
}


def session_closed(epoch: int, error: BaseException, reason: str) -> SessionClosed:
    """Return the event for a session that `error` ended. `reason` is the text to show."""
    if isinstance(error, ConsumerLocked) and error.in_use:
        # A locked inbox does not end the session, so this is one of the host's own queues.
        return SessionClosed(epoch, QUEUES_IN_USE, "host-id-in-use")
    for one in (error, error.__cause__):
        if cause := next((cause for kind, cause in _CAUSES.items() if isinstance(one, kind)), None):
            return SessionClosed(epoch, reason, cause, one.hint if isinstance(one, FleetTrioError) else "")
    if is_login_refused(error):
        return SessionClosed(epoch, reason, "login-refused")
    return SessionClosed(epoch, reason, "", error.hint if isinstance(error, FleetTrioError) else "")
