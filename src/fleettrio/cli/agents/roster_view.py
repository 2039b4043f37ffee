"""The work of `list` once its arguments are parsed, by either click or `cli.quick`."""

from __future__ import annotations

from fleettrio.cli.common.display import one_line
from fleettrio.cli.common.fleet_view import (
    format_host_status,
    format_lead,
    format_state,
    format_trust,
    print_agent_hints,
    print_link_hints,
)
from fleettrio.cli.common.output import echo, format_time, note, print_json, print_table
from fleettrio.client.light import as_dict

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable

    from fleettrio.client.link import Link
    from fleettrio.schema import AgentView, Fleet, HostView
    from fleettrio.schema.teams import Place, Places

_NO_PLACE = {"project": "", "branch": "", "task": None}


def show_roster(connect: Callable[..., Link], *, as_json: bool = False) -> int:
    """Print the fleet's agents, where they work, and its hosts."""
    with connect() as client:
        fleet: Fleet = client.call("list", {})
        found: Places | None = client.call("places", {}) if client.welcome.is_person else None
    places = {place.gid: place for place in found.places} if found else {}
    if as_json:
        agents = [as_dict(one) | (as_dict(places[one.gid]) if one.gid in places else _NO_PLACE) for one in fleet.agents]
        print_json(as_dict(fleet) | {"agents": agents})
        return 0
    _print_agents(fleet.agents)
    _print_places(fleet.agents, places)
    for host in found.unanswered if found else ():
        note(f"{host} did not say in time where its agents work")
    print()
    _print_hosts(fleet.hosts)
    if fleet.coordination:
        echo("\n" + format_lead(fleet.coordination), indent="  ")
    _print_profiles_and_panes(fleet)
    print_link_hints(fleet.hosts)
    print_agent_hints(fleet.agents)
    return 0


def _print_profiles_and_panes(fleet: Fleet) -> None:
    """Print each host's spawn profiles and the commands that open the agents' panes."""
    with_profiles = [host for host in fleet.hosts if host.profiles]
    panes = [agent for agent in fleet.agents if agent.attach]
    if with_profiles or panes:
        print()
    for host in with_profiles:
        echo(one_line(f"profiles on {host.host}: {', '.join(host.profiles)}", 500), indent="  ")
    for agent in panes:
        print(one_line(f"to view {agent.name}: {agent.attach}", 1_000))  # unwrapped, for copying


def _print_agents(agents: list[AgentView]) -> None:
    if not agents:
        echo("no agents yet; start one with `fleettrio claude --name NAME` (or codex, opencode, attach)", indent="  ")
        return
    print_table(
        ("AGENT", "STATE", "SINCE", "MODE", "WAKES", "QUEUED", "HARNESS, ROLE"),
        (
            (
                agent.address,
                format_state(agent),
                format_time(agent.since),
                f"{agent.takes} ({agent.path})" if agent.path and agent.path != agent.takes else agent.takes,
                "yes" if agent.wakes else "no",
                ("full" if agent.full else str(agent.waiting or "-")),
                _format_role(agent),
            )
            for agent in agents
        ),
        keep_whole=("AGENT", "STATE", "SINCE"),
        wide_in_pipe=True,
    )
    for agent in agents:
        if agent.problem:
            echo(one_line(f"problem: {agent.address}: {agent.problem}; run fleettrio doctor", 800), indent="  ")


def _print_places(agents: list[AgentView], places: dict[str, Place]) -> None:
    rows = [
        (
            agent.address,
            place.project or "-",
            place.branch or "-",
            one_line(f"{place.task.short} {place.task.text}", 80) if place.task else "-",
        )
        for agent in agents
        if (place := places.get(agent.gid))
    ]
    if rows:
        print()
        print_table(("AGENT", "PROJECT", "BRANCH", "TASK"), rows, keep_whole=("AGENT", "PROJECT"), wide_in_pipe=True)


def _format_role(agent: AgentView) -> str:
    groups = f"groups: {', '.join(agent.groups)}" if agent.groups else ""
    return " · ".join(filter(None, (agent.harness, agent.role, groups, "fresh" if agent.fresh else ""))) or "-"


def _print_hosts(hosts: list[HostView]) -> None:
    has_links = any(host.link for host in hosts)
    print_table(
        ("HOST", "STATE", *(["SSH LINK"] if has_links else []), "CLOCK", "AGENTS", "VERSION", "TRUST"),
        (
            (
                host.host + (" (here)" if host.is_self else ""),
                format_host_status(host),
                *([host.link or "-"] if has_links else []),
                "-" if host.is_self or host.bridge or not host.heard_at else f"{host.offset_ms / 1000:+z.1f} s",
                str(host.agents),
                host.version or "-",
                format_trust(host),
            )
            for host in hosts
        ),
        keep_whole=("HOST",),
        wide_in_pipe=True,
    )
