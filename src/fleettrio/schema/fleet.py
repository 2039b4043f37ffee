"""Status, diagnostics and administration of this host and its fleet."""

import msgspec

from fleettrio.limits import CLOCK_WARN_MS
from fleettrio.schema.agents import AgentView
from fleettrio.schema.base import Done, Empty, Line, Methods
from fleettrio.schema.links import LinkView

__all__ = (
    "CLOCK_WARN_MS",
    "KEPT_OFF",
    "BridgeView",
    "Check",
    "DoctorReport",
    "Fleet",
    "ForgetHost",
    "HostView",
    "LeadView",
    "Ping",
    "Pong",
    "Reloaded",
    "Status",
)


KEPT_OFF = "kept-off"
"""The value of `Status.broker` while the daemon deliberately stays disconnected, as in safe mode."""


class BridgeView(msgspec.Struct):
    """The state of the bridge to one host."""

    live: bool
    """Whether the local courier has reached the rendezvous within the last 15 s."""
    spooled: int
    """The number of parcels that have been neither pushed nor exported."""
    spooled_bytes: int


class HostView(msgspec.Struct, kw_only=True):
    """A host as listed in this host's roster."""

    host: str
    is_self: bool
    status: str
    """`up`, `unknown` (3 heartbeats missed), `left` (daemon stopped), `never-heard`, `bridged` or `revoked`."""
    heard_at: int
    """When the host was last seen, or 0 if never."""
    offset_ms: int
    """That host's clock minus the local clock."""
    version: str
    trusted: bool
    """Whether the local fleet file trusts the host."""
    refuses_us: str
    """Why the host rejects messages from here; empty if it does not."""
    we_refuse: str
    """Why messages from the host are rejected here; empty if they are not."""
    agents: int
    profiles: list[str] = []
    """Names of the host's spawn profiles."""
    paused: str = ""
    """Who paused delivery on the host; empty if it is not paused or is bridged."""
    bridge: BridgeView | None = None
    """Null unless the host is reached through the bridge."""
    fleet_rev: int | None = None
    """The revision of the fleet file that the host last announced. Null if it is bridged or was never seen."""
    fleet_updates: str = "unknown"
    """How the host gets a new fleet file: `automatic`, `manual` (`host import`) or `unknown` (never seen)."""
    fleet_conflict: bool = False
    """Whether the host's fleet file conflicts with the local one. For this host: it has conflicting revisions."""
    encryption: str = ""
    """`encrypted`, or empty for this host and for untrusted ones."""
    link: str = ""
    """The state of the ssh link that this host opens to it, as in `LinkView.state`. Empty if there is none."""
    link_problem: str = ""
    """Says so if the host cannot be reached because an ssh link is down, whichever host opens that."""
    link_fix: str = ""
    """What to do about `link_problem`."""


class LeadView(msgspec.Struct, kw_only=True):
    """This fleet's contact, the agent that represents it to other fleets, and its coordinator connection."""

    coord_id: str
    """The id by which other contacts address this one."""
    lead: str
    """The name of the local agent that acts as contact."""
    broker: str
    """State of the connection to the coordinator's broker, with the same values as `Status.broker`."""
    detail: str
    mailbox: str
    """`open`, or the reason that the contact's queue is not being consumed."""
    others: list[str]
    """The ids of the other contacts."""
    encryption: dict[str, str] = {}
    """For each of `others`, a value as in `HostView.encryption`."""


class Fleet(msgspec.Struct):
    """The hosts and agents known to this host."""

    host: str
    fleet_id: str
    hosts: list[HostView]
    agents: list[AgentView]
    coordination: LeadView | None = None
    """Null if no coordinator is configured."""
    requires_encryption: bool = False
    """Whether `[host] encryption` is `required`."""


class Status(msgspec.Struct, kw_only=True):
    """The state of the daemon, its broker connection and the fleet."""

    host: str
    fleet_id: str
    version: str
    pid: int
    started_at: int
    home: str
    implementation: str
    """`compiled` or `pure`."""
    broker: str
    """`standalone`, `connected`, `connecting`, `suspect`, `blocked`, `refused-login` or `kept-off` (not attempted)."""
    broker_detail: str
    broker_since: int
    """When the broker connection entered its current state."""
    lane: str = ""
    """The AMQP code path: `fast`, or `stock` for the slower standard path. Empty without a broker."""
    waiting: int
    """Number of messages queued for recipients on this host."""
    outstanding: int
    """Number of sent messages that have no final outcome yet."""
    unanswered: int | None = None
    """Number of sent requests that were delivered and await their reply."""
    refused: dict[str, int]
    """Number of rejected incoming messages since start-up, by reason."""
    problems: list[str]
    next_step: str
    """A suggested action for the operator, if any."""
    fleet: Fleet
    out_of_date: str = ""
    """Describes changes that need a daemon restart; empty if there are none."""
    checks: list[Check] = []
    """The failing checks from which `problems` is derived."""
    build: str = ""
    """A checksum of the daemon's source files at start-up."""
    files_bytes: int = 0
    """The space that stored attachments use."""
    links: list[LinkView] = []
    """The ssh links that this host opens."""
    waiting_at_broker: int | None = None
    """Number of messages that wait at the broker for this host, as last counted. A bundle counts once."""
    dead_letters: int | None = None
    """Number of stored dead letters, as last counted. Null unless this host is connected and may report them."""
    unreported_dead_letters: int | None = None
    """Number of further dead letters, which wait for a host to report them."""
    broker_product: str = ""
    """The broker's software, such as `RabbitMQ` or `LavinMQ`. Empty until the daemon has logged in."""


class ForgetHost(msgspec.Struct, forbid_unknown_fields=True):
    """Remove a host and its agents from the local roster, and forget whether it can decrypt. It remains trusted."""

    host: Line


class Ping(msgspec.Struct, forbid_unknown_fields=True):
    """Test the connection to a host and measure the round-trip time."""

    target: Line
    """A host, or an agent (`name@host`)."""


class Pong(msgspec.Struct):
    """A host's response to a ping."""

    host: str
    rtt_ms: float
    version: str
    offset_ms: int
    """That host's clock minus the local clock."""
    trusts_us: bool
    """Whether the remote host trusts this one."""
    agent: str = ""
    """Set if the target was an agent."""
    agent_status: str = ""


class Check(msgspec.Struct):
    """The result of one diagnostic check."""

    name: str
    ok: bool
    detail: str
    fix: str = ""
    """The command or action that fixes the problem."""
    reason: str = ""
    """A code for the cause, such as `daemon-outdated`. Empty for a check that has none."""
    warning: bool = False
    """Whether a check that is `ok` has found something that delays work, but needs nobody on this host."""


class DoctorReport(msgspec.Struct):
    """The results of all diagnostic checks."""

    checks: list[Check]


class Reloaded(msgspec.Struct):
    """The fleet file in effect after a reload."""

    fleet_id: str
    rev: int
    """The fleet file's revision."""
    hosts: list[str]
    out_of_date: str = ""
    """Describes changes that need a daemon restart; empty if there are none."""


METHODS: Methods = {
    "status": (Empty, Status),
    "list": (Empty, Fleet),
    "ping": (Ping, Pong),
    "doctor": (Empty, DoctorReport),
    "reload": (Empty, Reloaded),
    "accept_clock": (Empty, Done),
    "leave_safe": (Empty, Done),
    "copy_ended": (Empty, Done),
    "forget_host": (ForgetHost, Done),
    "down": (Empty, Done),
}
