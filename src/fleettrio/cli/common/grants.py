"""Parse a list of grants from the command line."""

from __future__ import annotations

import click

from fleettrio.wire.fleet import ALL_GRANTS, is_grant

__all__ = ("parse_grants",)


def parse_grants(text: str) -> frozenset[str]:
    grants = frozenset(part.strip() for part in text.split(",") if part.strip())
    for grant in sorted(grants):
        if not is_grant(grant):
            choices = " ".join(sorted(ALL_GRANTS))
            raise click.UsageError(f"unknown grant {grant!r} (valid grants: {choices} spawn:PROFILE)")
    return grants
