"""The checks of ssh links. Only a link that this host opens can fail one, since only its operator can repair it."""

from collections.abc import Iterator

from fleettrio.core.gateway import Gateway
from fleettrio.errors import ConfigError
from fleettrio.ids import HostId, Now
from fleettrio.schema import Check
from fleettrio.schema.links import LinkView
from fleettrio.states import LINK_NEEDS_OPERATOR, link_advice, link_text
from fleettrio.wire.fleet import Fleet, fleet_wide_control, limited_to

BRIEF_S = 300.0
"""How long a link may be retrying before that is a problem. Time during which this machine sleeps does not count."""


def ssh_checks(gateway: Gateway, links: list[LinkView], now: Now) -> Iterator[Check]:
    """Check this host's `links`, and report the absent hosts behind the links of others."""
    ssh = gateway.ssh
    for link in links:
        down_s = now.mono - ssh.down_since.get(HostId(link.host), now.mono)
        yield _check(link, is_lasting=down_s > BRIEF_S)
    for host in sorted(ssh.members - ssh.links.keys()) if gateway.link.is_open else ():
        if gateway.fleet.trusts(host) and (outage := ssh.outage(host, now.wall)):
            yield Check(f"ssh {host}", True, outage.text, outage.advice, "ssh-elsewhere", warning=True)


def _check(link: LinkView, *, is_lasting: bool) -> Check:
    name, text, advice = f"ssh {link.host}", link_text(link.host, link.state), link_advice(link.ssh, link.state)
    if link.is_outdated:
        detail = f"{text}, but {link.host} has another build of fleettrio"
        return Check(name, True, detail, upgrade_advice(link), "ssh-outdated", warning=True)
    if link.state == "up":
        return Check(name, True, text)
    if link.state == "off":
        return Check(name, True, f"{text}; to open it, {advice}", advice, "ssh-off")
    is_ok = link.state not in LINK_NEEDS_OPERATOR and not is_lasting
    if link.state == "retrying" and is_lasting:
        advice += f"; to stop trying, run `fleettrio disconnect {link.host}`"
    detail = f"{text}: {link.detail.rstrip('.')}" if link.detail else text
    return Check(name, is_ok, detail, advice, f"ssh-{link.state}", warning=is_ok)


def surplus_grants(fleet: Fleet) -> Iterator[Check]:
    """Warn of the fleet-wide grants that `--own`, and `connect` before release 0.5.0, give along with `manage`."""
    for host in sorted(filter(fleet.trusts, fleet.hosts)):
        grants = fleet.grants(host)
        managed = [other for other in sorted(fleet.hosts) if f"manage:{other}" in grants]
        others = [other for other in fleet.hosts if fleet.trusts(other) and not fleet.manages(host, other)]
        wide = " ".join(sorted(fleet_wide_control(grants)))
        if managed and grants >= {"pause", "stop"} and (others or "approve" in grants):
            detail = f"{host} manages {', '.join(managed)}, but these grants apply to every host: {wide}"
            kept = " ".join(sorted(limited_to(managed, grants)))
            fix = (
                f"to limit them, run `fleettrio host grant {host} {kept}` and then "
                f"`fleettrio host grant {host} {wide} --remove` on the fleet owner's host"
            )
            yield Check(f"grants {host}", True, detail, fix, "surplus-grants", warning=True)


def upgrade_advice(link: LinkView) -> str:
    return f"`fleettrio connect {link.ssh}` upgrades {link.host} to this host's fleettrio"


def unreadable_links(error: ConfigError) -> Check:
    """Return the check for saved links that cannot be read."""
    return Check("ssh links", False, f"cannot read the saved links: {error}", error.hint, "ssh-unreadable")
