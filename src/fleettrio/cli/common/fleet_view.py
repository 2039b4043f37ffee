"""Format the fleet overview for `status`, `list` and `fleettrio` without a command."""

from __future__ import annotations

import os
import time

from fleettrio._util.locations import SOCKET_VARIABLE
from fleettrio._util.sizes import format_size
from fleettrio.cli.common.attention_view import fetch_attention, print_attention, print_runs
from fleettrio.cli.common.display import one_line
from fleettrio.cli.common.outdated import fetch_status
from fleettrio.cli.common.output import advise, echo, format_time, print_table
from fleettrio.client.errors import DaemonMissing
from fleettrio.limits import CLOCK_WARN_MS
from fleettrio.states import is_worth_a_peek, outage_advice, outage_text, rest_advice, rest_text

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from fleettrio.client.link import Link
    from fleettrio.schema import AgentView, HostView, LeadView, Status, Unavailable
    from fleettrio.schema.attention import AttentionItem
    from fleettrio.schema.operator import ActivitySummary


_MUTUAL, _NOT_SEEN, _REVOKED = "mutual", "not seen yet", "revoked"
_FIRST_STEP = (
    "to hand a plan to agents, run `fleettrio run FILE --check CMD` in a git repository, and later `fleettrio review`. "
    "Both start the daemon"
)


def show_fleet(connect: Callable[..., Link]) -> int:
    """Print the fleet overview. Return 0 even if there are problems; `status --check` tests for those."""
    with _connect_or_introduce(connect) as client:
        activity: ActivitySummary = client.call("beside", {})
        status = fetch_status(client)
        attention = fetch_attention(client)
    items = attention.items if attention else None
    _print_absence(activity)
    if items:
        print_attention(items, is_brief=True)
        print()
    if attention:
        print_runs(attention)
    else:
        _print_mail(activity)
    print_header(status)
    fleet = status.fleet
    for host in sorted(fleet.hosts, key=lambda host: (not host.is_self, host.host)):
        print()
        _print_host(host, [agent for agent in fleet.agents if agent.host == host.host])
    print_link_hints(fleet.hosts, status)
    print_agent_hints(fleet.agents, status, items)
    print_problems(status, items or [])
    return 0


def _connect_or_introduce(connect: Callable[..., Link]) -> Link:
    """Connect to the daemon. A new user has none yet, so the error also names the first commands."""
    try:
        return connect(warns=False)
    except DaemonMissing as error:
        if not os.environ.get(SOCKET_VARIABLE):
            error.hint = f"{_FIRST_STEP}. Otherwise, {error.hint}"
        raise


def _print_absence(activity: ActivitySummary) -> None:
    """Print the events since the operator was last active."""
    if activity.away_since:
        echo(f"while you were away (since {format_time(activity.away_since)}):")
        for line in activity.meanwhile:
            echo(f"  {one_line(line, 300)}", indent="    ")
        print()


def _print_mail(activity: ActivitySummary) -> None:
    """Print the queued messages of a caller that does not get the operator's list."""
    if not activity.mail:
        return
    echo("you have 1 unread message:" if activity.waiting == 1 else f"you have {activity.waiting} unread messages:")
    for message in activity.mail:
        is_question = message.kind == "ASK"
        preview = f"asks: {message.preview}" if is_question else f"({message.kind.lower()}) {message.preview}"
        echo(f"  {message.short}  {one_line(f'{message.sender} {preview}', 200)}", indent=" " * 12)
        if is_question:
            echo(f"            fleettrio answer {message.short} 'TEXT'", indent=" " * 12)
    echo("  read them: fleettrio inbox --take", indent="    ")
    print()


def print_header(status: Status) -> None:
    """Print the host, fleet, broker state and message counts."""
    fleet = "no fleet" if status.fleet_id.startswith("solo-") else f"fleet {status.fleet_id}"
    echo(f"{status.host} · {fleet} · broker: {format_broker(status)}", indent="  ")
    if status.fleet.coordination:
        echo(format_lead(status.fleet.coordination), indent="  ")
    files = f" · {format_size(status.files_bytes)} of attachments" if status.files_bytes else ""
    unanswered = f" · {status.unanswered} delivered and unanswered" if status.unanswered else ""
    echo(
        f"{status.waiting} queued on this host · {status.outstanding} sent and pending{unanswered}{files}", indent="  "
    )


def format_lead(lead: LeadView) -> str:
    """Describe this fleet's contact and its connection to the coordinator."""
    broker = lead.broker + (f" ({one_line(lead.detail, 120)})" if lead.detail else "")
    return f"contact: {lead.lead} (id {lead.coord_id}) · coordinator broker: {broker}"


def format_broker(status: Status, *, with_cause: bool = True) -> str:
    """Describe the state of the broker connection. Its cause is left to a problem that has it."""
    if status.broker == "standalone":
        return "none (bridge only)" if any(host.bridge for host in status.fleet.hosts) else "none (standalone)"
    with_cause &= not any(status.broker_detail in problem for problem in status.problems)
    detail = f": {one_line(status.broker_detail, 120)}" if status.broker_detail and with_cause else ""
    return f"{status.broker} since {format_time(status.broker_since)}{detail}"


def _print_host(host: HostView, agents: list[AgentView]) -> None:
    parts = [host.host + (" (here)" if host.is_self else ""), format_host_status(host)]
    if host.link or host.link_problem:
        parts.append(host.link_problem or f"ssh link {host.link}")
    if abs(host.offset_ms) > CLOCK_WARN_MS:
        parts.append(f"clock offset {host.offset_ms / 1000:+.0f} s")
    trust = format_trust(host)
    if trust not in ("-", _MUTUAL, _NOT_SEEN, _REVOKED):  # the host's status already shows the last two
        parts.append(trust)
    echo(one_line(" · ".join(parts), 200), indent="  ")
    if not agents:
        echo("  no agents")
        return
    print_table(
        ("AGENT", "STATE", "SINCE", "HARNESS", "MODE", "UNREAD"),
        (
            (
                agent.name,
                format_state(agent),
                format_time(agent.since),
                agent.harness or "-",
                agent.takes + (" (full)" if agent.full else "") + ("" if agent.wakes else ", no wake-up"),
                str(agent.waiting) if agent.waiting else "-" if host.is_self else "?",
            )
            for agent in agents
        ),
        indent="  ",
        keep_whole=("AGENT", "STATE", "SINCE"),
    )


def format_state(agent: AgentView) -> str:
    """Describe an agent's state for a table: `idle, paused`, `blocked (login)`."""
    cause = f" ({one_line(agent.unavailable.reason, 40)})" if agent.unavailable else ""
    status = "disconnected" if agent.disconnected and agent.status == "idle" else agent.status
    return status + cause + (", resting" if agent.resting else "") + (", paused" if agent.paused else "")


def format_outage(address: str, outage: Unavailable) -> tuple[str, str]:
    """Return why an agent is unavailable, and what to do."""
    why = outage_text(address, outage.reason, outage.text, format_time(outage.until) if outage.until else "")
    return one_line(why, 600), one_line(outage_advice(address, outage.reason), 300)


def format_host_status(host: HostView) -> str:
    """Describe a host's status, with the time it was last seen if offline: `up`, `unknown since 14:02`."""
    match host.status:
        case "unknown":
            return f"unknown since {format_time(host.heard_at)}"
        case "bridged":
            return f"bridged, last seen {format_time(host.heard_at)}" if host.heard_at else "bridged, not seen yet"
        case "left":
            return f"left {format_time(host.heard_at)}"
        case "revoked" if host.heard_at and not host.is_self:
            return f"revoked, last seen {format_time(host.heard_at)}"
        case _:
            return host.status + (", paused" if host.paused else "")


def format_trust(host: HostView) -> str:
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


def print_agent_hints(
    agents: list[AgentView], status: Status | None = None, items: list[AttentionItem] | None = None
) -> None:
    """Explain the agents that get no work, except those among the problems of `status` or among `items`."""
    listed = {item.agent for item in items or () if item.kind in ("blocked", "unavailable")}
    agents = [agent for agent in agents if agent.address not in listed]
    reported = {check.name for check in status.checks} if status else set()
    for agent in agents:
        if agent.unavailable and f"agent {agent.address}" not in reported:
            _print_hint(*format_outage(agent.address, agent.unavailable))
        if rest := agent.resting:
            _print_hint(rest_text(agent.address, rest.failures, format_time(rest.until)), rest_advice(agent.address))
    _print_peek_hints([agent for agent in agents if not agent.unavailable])


def print_link_hints(hosts: list[HostView], status: Status | None = None) -> None:
    """Explain each ssh link that is down, except those among the problems of `status`."""
    reported = [check.detail for check in status.checks] if status else []
    for why, advice in dict.fromkeys((host.link_problem, host.link_fix) for host in hosts if host.link_problem):
        if not any(detail.startswith(why) for detail in reported):
            _print_hint(one_line(why, 200), one_line(advice, 1000))


def _print_hint(why: str, advice: str) -> None:
    print()
    echo(why, indent="  ")
    advise(f"  {advice}", indent="  ")


def _print_peek_hints(agents: list[AgentView]) -> None:
    """Point to `peek` for the agents that are blocked or, if none is, for the one that has been working longest."""
    now_ms = time.time() * 1000
    found = [agent for agent in agents if is_worth_a_peek(agent.status, now_ms - agent.since)]
    blocked = [agent for agent in found if agent.status == "blocked"]
    if found:
        print()
    for agent in blocked or sorted(found, key=lambda agent: agent.since)[:1]:
        what = "why it is blocked" if blocked else "what it is doing"
        inbox = ", or as its approver: fleettrio inbox" if blocked and agent.harness == "acp" else ""
        advise(f"{agent.name}: to see {what}: fleettrio peek {agent.address}{inbox}", indent="  ")


def print_problems(status: Status, items: Iterable[AttentionItem] = ()) -> None:
    """Print the daemon's problems and the suggested next step, except for the outages among `items`."""
    names = {f"agent {item.agent}" for item in items if item.kind == "unavailable"}
    shown = [check for check in status.checks if check.name in names]
    problems = [each for each in status.problems if not any(each.startswith(check.detail) for check in shown)]
    next_step = "" if status.next_step in (*status.problems, *(check.fix for check in shown)) else status.next_step
    if problems or next_step:
        print()
    for problem in problems:
        advise(f"problem: {one_line(problem, 500)}", indent="         ")
    if next_step:
        advise(f"next: {one_line(next_step, 500)}", indent="      ")


def format_place(project: str, branch: str) -> str:
    return f"{project} ({branch})" if branch else project
