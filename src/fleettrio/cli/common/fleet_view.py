"""Format the fleet overview for `status`, `list` and `fleettrio` without a command."""

from __future__ import annotations

from fleettrio.cli.common.connect import connect
from fleettrio.cli.common.output import at_time, print_table, say
from fleettrio.schema import CLOCK_WARN_MS, AgentView, Empty, HostView, LeadView, Status
from fleettrio.schema.operator import Beside
from fleettrio.transports.text.sanitise import one_line

__all__ = ("broker_words", "host_words", "lead_words", "print_problems", "print_top", "show_fleet", "trust_of")


_MUTUAL, _NOT_SEEN, _REVOKED = "mutual", "not seen yet", "revoked"


def show_fleet() -> int:
    """Print the fleet overview. Return 0 even if there are problems; `status --check` tests for those."""
    with connect() as client:
        activity: Beside = client.call("beside", Empty())
        status: Status = client.call("status", Empty())
    _print_activity(activity)
    print_top(status)
    fleet = status.fleet
    for host in sorted(fleet.hosts, key=lambda host: (not host.is_self, host.host)):
        print()
        _print_host(host, [agent for agent in fleet.agents if agent.host == host.host])
    print_problems(status)
    return 0


def _print_activity(activity: Beside) -> None:
    """Print the events since the operator was last active, then the caller's queued messages."""
    if activity.away_since:
        say(f"while you were away (since {at_time(activity.away_since)}):")
        for line in activity.meanwhile:
            say(f"  {one_line(line, 300)}", indent="    ")
        print()
    if not activity.mail:
        return
    say("you have 1 unread message:" if activity.waiting == 1 else f"you have {activity.waiting} unread messages:")
    for message in activity.mail:
        is_question = message.kind == "ASK"
        preview = f"asks: {message.preview}" if is_question else f"({message.kind.lower()}) {message.preview}"
        say(f"  {message.short}  {one_line(f'{message.sender} {preview}', 200)}", indent=" " * 12)
        if is_question:
            say(f"            fleettrio answer {message.short} 'TEXT'", indent=" " * 12)
    say("  read them: fleettrio inbox --take", indent="    ")
    print()


def print_top(status: Status) -> None:
    """Print the host, fleet, broker state and message counts."""
    fleet = "no fleet" if status.fleet_id.startswith("solo-") else f"fleet {status.fleet_id}"
    say(f"{status.host} · {fleet} · broker: {broker_words(status)}", indent="  ")
    if status.fleet.coordination:
        say(lead_words(status.fleet.coordination), indent="  ")
    say(f"{status.waiting} queued on this host · {status.outstanding} sent and pending", indent="  ")


def lead_words(lead: LeadView) -> str:
    """Describe this fleet's lead and its connection to the coordinator."""
    broker = lead.broker + (f" ({one_line(lead.detail, 120)})" if lead.detail else "")
    return f"lead: {lead.lead} (id {lead.coord_id}) · coordinator broker: {broker}"


def broker_words(status: Status) -> str:
    """Describe the state of the broker connection."""
    if status.broker == "standalone":
        return "none (standalone)"
    detail = f": {one_line(status.broker_detail, 120)}" if status.broker_detail else ""
    return f"{status.broker} since {at_time(status.broker_since)}{detail}"


def _print_host(host: HostView, agents: list[AgentView]) -> None:
    parts = [host.host + (" (here)" if host.is_self else ""), host_words(host)]
    if abs(host.offset_ms) > CLOCK_WARN_MS:
        parts.append(f"clock offset {host.offset_ms / 1000:+.0f} s")
    trust = trust_of(host)
    if trust not in ("-", _MUTUAL, _NOT_SEEN, _REVOKED):  # the host's status already shows the last two
        parts.append(trust)
    say(one_line(" · ".join(parts), 200), indent="  ")
    if not agents:
        say("  no agents")
        return
    print_table(
        ("AGENT", "STATE", "SINCE", "HARNESS", "MODE", "UNREAD"),
        (
            (
                agent.name,
                agent.status + (", paused" if agent.paused else ""),
                at_time(agent.since),
                agent.harness or "-",
                agent.takes + (" (full)" if agent.full else "") + ("" if agent.wakes else ", no wake-up"),
                str(agent.waiting) if agent.waiting else "-",
            )
            for agent in agents
        ),
        indent="  ",
        whole=("AGENT", "SINCE"),
    )


def host_words(host: HostView) -> str:
    """Describe a host's status, with the time it was last seen if offline: `up`, `unknown since 14:02`."""
    match host.status:
        case "unknown":
            return f"unknown since {at_time(host.heard_at)}"
        case "left":
            return f"left {at_time(host.heard_at)}"
        case "revoked" if host.heard_at and not host.is_self:
            return f"revoked, last seen {at_time(host.heard_at)}"
        case _:
            return host.status


def trust_of(host: HostView) -> str:
    """Describe the trust between this host and `host`. It counts as mutual only once `host` has been seen."""
    if host.status == "revoked":
        return _REVOKED
    if host.is_self:
        return "-" if host.trusted else "not in its own fleet file"
    problems = [] if host.trusted else ["not in the fleet file"]
    if host.refuses_us:
        problems.append(f"rejects this host: {host.refuses_us}")
    if host.we_refuse:
        problems.append(f"rejected by this host: {host.we_refuse}")
    return "; ".join(problems) or (_MUTUAL if host.heard_at else _NOT_SEEN)


def print_problems(status: Status) -> None:
    """Print the daemon's problems and the suggested next step."""
    if status.problems or status.next_step:
        print()
    for problem in status.problems:
        say(f"problem: {one_line(problem, 500)}", indent="         ")
    if status.next_step:
        say(f"next: {one_line(status.next_step, 500)}", indent="      ")
