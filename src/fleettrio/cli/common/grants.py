"""Parse grants from the command line, and explain `--own`."""

from __future__ import annotations

import click

from fleettrio.wire.fleet import ALL_GRANTS, Fleet, is_grant

__all__ = ("describe_own", "own_hosts", "own_option", "parse_grants")

own_option = click.option(
    "--own",
    is_flag=True,
    help="The host is your own machine: give it and this host the grants own, pause and stop, to steer each other.",
)


def parse_grants(text: str) -> frozenset[str]:
    grants = frozenset(part.strip() for part in text.split(",") if part.strip())
    for grant in sorted(grants):
        if not is_grant(grant):
            choices = " ".join(sorted(ALL_GRANTS))
            raise click.UsageError(f"unknown grant {grant!r} (valid grants: {choices} spawn:PROFILE)")
    return grants


def own_hosts(fleet: Fleet) -> set[str]:
    """Return the trusted hosts that have the `own` grant."""
    return {host for host in fleet.hosts if fleet.trusts(host) and "own" in fleet.grants(host)}


def describe_own(hosts: set[str]) -> list[str]:
    """Say what `--own` allows, given all the hosts that then have the grant."""
    return [
        f"own: {', '.join(sorted(hosts))} can peek at, interrupt and approve each other's agents, and no others",
        "pause, stop: these two grants are fleet-wide, so they also apply to the agents of every other host",
    ]
