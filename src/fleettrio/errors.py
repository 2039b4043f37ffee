"""The exception hierarchy, the exit codes, and the rule for hints that an agent reads.

FleetTrioError
├── ConfigError            invalid local configuration; lists every problem
├── WireError              invalid data from a peer; the receiving task turns it into a refusal with `.reason`
│   ├── MalformedEnvelope
│   └── UnsupportedVersion
├── BrokerUnavailable      a command cannot reach or query the broker
├── StoreError             the store is full, corrupt, of a newer schema or locked by another daemon
├── SessionLost            ends one broker session; only the supervisor catches it
│   ├── LoginRefused       the broker rejected the login; needs the operator
│   │   └── VirtualHostRefused   the virtual host is missing or closed to this user
│   ├── PermissionRefused  the user is logged in, but may not use one of this host's resources
│   ├── CertificateRejected   the broker's certificate failed verification
│   ├── TlsMismatch        only one side of the connection uses TLS
│   ├── HostNotFound       the broker's host name does not resolve
│   ├── TopologyMissing    a shared exchange or queue must be created by an administrator
│   ├── QueueUnavailable   a queue exists, but its cluster node is down
│   ├── CallTimedOut       the broker accepted the login, but left a request unanswered
│   └── PortRefused        the connection was refused; retried soon
│       └── SshLinkDown    no ssh link offers the broker on `[broker] socket`
└── ProtocolMisuse         a bug in fleettrio: an event that the current state does not allow
"""

from __future__ import annotations

TYPE_CHECKING = False  # `cli.quick` imports this module, and `typing` is slow to import
if TYPE_CHECKING:
    from collections.abc import Collection, Sequence

__all__ = (
    "EXPIRED",
    "FAILED",
    "NODE_DOWN_FIX",
    "NO_BROKER",
    "NO_DAEMON",
    "OPERATOR_COMMANDS",
    "PERMISSIONS_FIX",
    "STOPPED",
    "TOPOLOGY_FIX",
    "UNKNOWN",
    "USAGE",
    "WAITING",
    "BrokerUnavailable",
    "CallTimedOut",
    "CertificateRejected",
    "ConfigError",
    "FleetTrioError",
    "HostNotFound",
    "LoginRefused",
    "MalformedEnvelope",
    "PermissionRefused",
    "PortRefused",
    "ProtocolMisuse",
    "QueueUnavailable",
    "SessionLost",
    "SshLinkDown",
    "StoreError",
    "TlsMismatch",
    "TopologyMissing",
    "Undecryptable",
    "UnsupportedVersion",
    "VirtualHostRefused",
    "WireError",
    "first_of",
    "for_agent",
    "is_failure",
    "worst_code",
)

USAGE, FAILED, EXPIRED, UNKNOWN, WAITING, NO_DAEMON, NO_BROKER = 2, 3, 4, 5, 6, 7, 8
"""Exit codes of the CLI. Errors returned to other clients carry the same codes."""
STOPPED = 130
"""The exit code of a command interrupted by Ctrl-C."""

MISMATCH_FIX = "make queue_type in fleettrio.toml match the existing queues; `fleettrio broker check` compares them"
NODE_DOWN_FIX = "start the broker nodes that `rabbitmqctl cluster_status` does not list as running"
PERMISSIONS_FIX = "as the broker's administrator, run the commands that `fleettrio broker permissions HOST` prints"
TOPOLOGY_FIX = "create the shared exchanges and queues as an administrator: `fleettrio broker plan --apply --user NAME`"

OPERATOR_COMMANDS = (
    "acp,approve,backup,broker rebuild,connect,dashboard,deny,detach,disconnect,dlq,doctor --fix,down,files --prune,"
    "host add,host forget,host grant,host import,host remove,host revoke,host rotate,init,invite,join,notify --test,"
    "pause --all,peek,prune,regions reload,relaunch,restart,restore,resume,run,service install,"
    "service uninstall,setup,status --dismiss,status --since,token,uninstall,up --with-broker"
)
"""The beginnings of the commands that only the operator can run, separated by commas."""
_LEAD_INS = ("run ", "Run ", "run: ", "see ")


class FleetTrioError(Exception):
    """The base class of all errors that fleettrio raises deliberately.

    `hint` is an optional sentence that says what to do next. A command that fails with this error exits with
    `exit_code`.
    """

    exit_code = FAILED

    def __init__(self, message: str, *, hint: str = "") -> None:
        super().__init__(message)
        self.hint = hint


class ConfigError(FleetTrioError):
    """The configuration, a key or a fleet file is unusable. `problems` has one line for each error."""

    def __init__(self, problems: Sequence[str], *, hint: str = "") -> None:
        super().__init__("\n".join(problems), hint=hint)
        self.problems = tuple(problems)


class WireError(FleetTrioError):
    """A peer sent invalid data. `reason` is the reason code of the resulting refusal."""

    reason = "malformed"


class MalformedEnvelope(WireError):
    """An envelope is non-canonical or incomplete, or has a field of the wrong type or out of bounds."""


class UnsupportedVersion(WireError):
    """A message uses a newer major version of the wire format."""

    reason = "version"


class Undecryptable(WireError):
    """A sealed message cannot be opened, or its content does not match its signed header."""

    reason = "undecryptable"


class BrokerUnavailable(FleetTrioError):
    """A command that connects directly to the broker cannot reach or query it."""

    exit_code = NO_BROKER


class StoreError(FleetTrioError):
    """The store cannot be opened, read or written.

    `reason` is one of `disk-full`, `io`, `corrupt`, `read-only`, `locked`, `newer-schema`, `foreign`, `refused`
    (specific rows were rejected), `backlog` and `closed`.
    """

    def __init__(self, message: str, *, reason: str = "io", hint: str = "") -> None:
        super().__init__(message, hint=hint)
        self.reason = reason


class SessionLost(FleetTrioError):
    """The session's broker connection is closed or unusable. `reason` is the code shown by health checks."""

    reason = "link-lost"


class LoginRefused(SessionLost):
    """The broker is reachable, but rejected the user, password or virtual host."""

    reason = "refused-login"


class VirtualHostRefused(LoginRefused):
    """The password was accepted, but the virtual host does not exist or the user has no access to it."""


class PermissionRefused(SessionLost):
    """The user is logged in, but may not declare, bind, consume or publish something that this host needs."""

    def __init__(self, message: str, *, hint: str = PERMISSIONS_FIX) -> None:
        super().__init__(message, hint=hint)


class CertificateRejected(SessionLost):
    """The broker's TLS certificate failed verification."""

    def __init__(self, message: str, *, verify_code: int = 0, hint: str = "") -> None:
        super().__init__(message, hint=hint)
        self._verify_code = verify_code

    @property
    def verify_code(self) -> int:
        """OpenSSL's `X509_V_ERR_*` code. An error that sums up several brokers has the code of its cause."""
        return self._verify_code or getattr(self.__cause__, "verify_code", 0)


class TlsMismatch(SessionLost):
    """An `amqps://` URI names a plain port, or an `amqp://` URI names a TLS port."""


class HostNotFound(SessionLost):
    """The broker's host name could not be resolved."""


class PortRefused(SessionLost):
    """Nothing is listening on the broker's port. Retrying is cheap, so the supervisor does so quickly."""


class SshLinkDown(PortRefused):
    """Nothing is listening on the socket on which an ssh link offers the broker."""


class TopologyMissing(SessionLost):
    """A shared exchange or queue does not exist, and this user may not create it."""


class QueueUnavailable(SessionLost):
    """A classic queue's home node is down. The session stays usable for a caller that can do without the queue."""


class CallTimedOut(SessionLost):
    """The broker did not answer a request. In a cluster, it may be waiting for a node that is down."""

    def __init__(self, message: str, *, hint: str = NODE_DOWN_FIX) -> None:
        super().__init__(message, hint=hint)


class ProtocolMisuse(FleetTrioError):
    """The I/O layer passed the core an event that its state does not allow. The state is unchanged."""


def for_agent(text: str) -> str:
    """Reword advice for an agent, so that it asks the operator for each command that it cannot run itself.

    Advice is written for the operator, and passes through here on its way to any other reader. Text that already
    mentions the operator is unchanged. Never pass a message body.
    """
    if "fleettrio " not in text or "operator" in text:
        return text
    return "; ".join(map(_clause_for_agent, text.split("; ")))


def _clause_for_agent(clause: str) -> str:
    at = -1
    while (at := clause.find("fleettrio ", at + 1)) >= 0:
        words = clause[at + len("fleettrio ") :].replace("`", " ").replace(",", " ").replace(")", " ") + " "
        if not any(words.startswith(f"{command} ") for command in OPERATOR_COMMANDS.split(",")):
            continue
        before = clause[:at].removesuffix("`")
        lead_in = next((each for each in _LEAD_INS if before.endswith(each)), "")
        if lead_in or not at or before.endswith((": ", "→ ", "then ")):
            ask = "Ask" if lead_in.istitle() else "ask"
            return f"{before.removesuffix(lead_in)}{ask} the operator to run {clause[len(before) :]}"
        return f"{clause} (only the operator can run that)"
    return clause


def is_failure(exit_code: int) -> bool:
    """Return whether a message's exit code ends the wait for it. An unknown outcome may still be resolved."""
    return exit_code not in (0, UNKNOWN, WAITING)


def worst_code(codes: Collection[int]) -> int:
    """Return the most severe failure among the exit codes, or 0."""
    return next((code for code in (FAILED, NO_BROKER, USAGE, EXPIRED, UNKNOWN) if code in codes), 0)


def first_of(error: BaseException) -> BaseException:
    """Return the first leaf of a possibly nested exception group, or `error` itself if it is not a group."""
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return error
