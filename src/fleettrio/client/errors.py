"""The exceptions of the Python clients. docs/reference/python.md shows the hierarchy."""

from __future__ import annotations

from fleettrio.errors import EXPIRED, FAILED, NO_DAEMON, UNKNOWN, USAGE, WAITING, FleetTrioError

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence

    from fleettrio.schema import MessageView

__all__ = (
    "STATUS_HINT",
    "CallFailed",
    "ClaimHeld",
    "ClientClosed",
    "ClientError",
    "ConnectionLost",
    "DaemonEnded",
    "DaemonMissing",
    "MessageError",
    "MessageExpired",
    "MessageFailed",
    "NoIdentity",
    "OutcomeUnknown",
    "ReplyTimeout",
    "SocketDenied",
    "TimeoutInDoubt",
    "UnknownRecipient",
    "error_type",
)

STATUS_HINT = "check `fleettrio status`, and run `fleettrio up` if the daemon has stopped"


class ClientError(FleetTrioError):
    """The base class of the clients' errors. `reason` is a machine-readable code."""

    reason = "failed"

    def __reduce__(self) -> tuple[object, ...]:
        """Support pickling, by which a process pool returns errors, although subclasses have required keywords."""
        return _restore, (type(self), self.args), vars(self)


def _restore(kind: type[ClientError], args: tuple[object, ...]) -> ClientError:
    error = kind.__new__(kind)
    error.args = args
    return error


class ClientClosed(ClientError):
    """The client was closed before or during the call."""

    reason = "closed"
    exit_code = USAGE


class DaemonMissing(ClientError):
    """No daemon accepts connections on the socket."""

    reason = "no-daemon"
    exit_code = NO_DAEMON


class SocketDenied(ClientError):
    """A sandbox blocks the socket. The daemon may well be running, so this is not a `DaemonMissing`."""

    reason = "socket-denied"
    exit_code = NO_DAEMON


class ConnectionLost(ClientError):
    """The daemon disconnected or timed out during a request, which may or may not have been carried out."""

    reason = "connection-lost"
    exit_code = NO_DAEMON


class DaemonEnded(ConnectionLost):
    """The daemon closed the connection; it may be restarting."""


class CallFailed(ClientError):
    """The daemon returned an error. `reason` is a machine-readable code, and `exit_code` is the CLI's exit code."""

    def __init__(self, message: str, *, hint: str, reason: str, exit_code: int, retry_ms: int = 0) -> None:
        super().__init__(message, hint=hint)
        self.reason = reason
        self.exit_code = exit_code
        self.retry_ms = retry_ms


class NoIdentity(CallFailed):
    """The daemon cannot identify the caller, because its token is missing, unknown or revoked."""


class UnknownRecipient(CallFailed):
    """The address matches no agent, or more than one. Nothing was sent."""


class ClaimHeld(ClientError):
    """Another agent, `holder`, has the claim. If `lapsed` is true, it can be taken over."""

    reason = "claimed-by"

    def __init__(self, message: str, *, hint: str = "", holder: str = "", lapsed: bool = False) -> None:
        super().__init__(message, hint=hint)
        self.holder = holder
        self.lapsed = lapsed


class MessageError(ClientError):
    """A message did not have the outcome that the call requires.

    `id` is the message's id, or empty if the daemon assigned none or did not report it. `key` is the idempotency key
    of the call. `deliveries` has the last known status for each recipient, and `progress` is what they wrote without
    answering, or the text of an `incomplete` reply.
    """

    def __init__(
        self, message: str, *, hint: str = "", reason: str = "", deliveries: Sequence[MessageView] = (), key: str = ""
    ) -> None:
        super().__init__(message, hint=hint)
        self.reason = reason or self.reason
        self.id = deliveries[0].msg_id if deliveries else ""
        self.deliveries = tuple(view for view in deliveries if not view.is_head)
        self.progress = "\n\n".join(view.progress for view in self.deliveries if view.progress)
        self.key = key


class MessageFailed(MessageError):
    """The message was not delivered to at least one recipient, or will get no reply or only an incomplete one."""

    exit_code = FAILED


class MessageExpired(MessageError):
    """The message expired undelivered, or the question unanswered."""

    reason = "expired"
    exit_code = EXPIRED


class OutcomeUnknown(MessageError):
    """The message may or may not have been delivered. Repeating the call with `key` does not send it twice."""

    reason = "unknown"
    exit_code = UNKNOWN


class ReplyTimeout(MessageError, TimeoutError):
    """No reply arrived in time. The message is still valid: pass `id` to the client's `wait` or `cancel`."""

    reason = "timeout"
    exit_code = WAITING


class TimeoutInDoubt(ReplyTimeout, OutcomeUnknown):
    """No reply arrived in time, and the message may or may not have been delivered."""

    exit_code = UNKNOWN


def error_type(reason: str) -> type[CallFailed]:
    """Return the exception type for the reason code of an error response."""
    return {"no-identity": NoIdentity, "no-such-recipient": UnknownRecipient}.get(reason, CallFailed)
