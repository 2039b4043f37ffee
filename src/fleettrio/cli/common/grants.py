"""Parse grants from the command line, and explain what they allow."""

import click

from fleettrio.wire.fleet import ALL_GRANTS, DEFAULT_GRANTS, Fleet, is_grant

TRUST_ADVICE = (
    "A fleet is for people who trust each other. To work with anyone else, keep separate fleets, whose "
    "contacts exchange messages with `fleettrio send --coord`."
)

own_option = click.option(
    "--own",
    is_flag=True,
    help="The host is your own machine: give it and this host the grants own, manage, pause and stop.",
)


def parse_grants(text: str) -> frozenset[str]:
    grants = frozenset(part.strip() for part in text.split(",") if part.strip())
    for grant in sorted(grants):
        if not is_grant(grant):
            choices = " ".join([*sorted(ALL_GRANTS), "manage:HOST", "pause@HOST", "spawn:PROFILE[@HOST]"])
            raise click.UsageError(f"unknown grant {grant!r} (valid grants: {choices})")
    return grants


def own_hosts(fleet: Fleet) -> set[str]:
    """Return the trusted hosts that have the `own` grant."""
    return {host for host in fleet.hosts if fleet.trusts(host) and "own" in fleet.grants(host)}


def describe_member(who: str, grants: frozenset[str] = DEFAULT_GRANTS) -> str:
    """Say what a host with these grants can do, besides steering."""
    tasks = ", have any of them do whatever its permissions allow" if grants & {"send", "ask", "broadcast"} else ""
    return f"{who} can see every agent{tasks}, and get work that is sent to a shared role or a name without a host"


def describe_own(hosts: set[str]) -> list[str]:
    """Say what `--own` allows, given all the hosts that then have the grant."""
    return [
        f"own: {', '.join(sorted(hosts))} can peek at, interrupt and approve each other's agents, and no others",
        "manage: they can also start any installed client on each other, and read each other's work and history",
        "pause, stop: these two grants are fleet-wide, so they also apply to the agents of every other host",
    ]
