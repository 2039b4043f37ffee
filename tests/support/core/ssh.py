"""Two hosts, of which alpha runs the broker and beta reaches it through an ssh link."""

from fleettrio.core.model import events as ev
from tests.support.core.builders import World

LINK_DOWN = ev.SessionClosed(1, "no socket", "ssh-down")


def linked(opener="alpha", *names, **options):
    """Return the world and its hosts, connected. `opener` is the one that runs ssh."""
    world = World("alpha", "beta", *names, **options)
    alpha, beta = world.hosts[:2]
    alpha.is_owner = beta.is_behind_link = True
    for host in world.hosts:
        host.start()
    set_link(alpha if opener == "alpha" else beta, "up")
    world.open()
    return world, *world.hosts


def set_link(host, state, detail=""):
    other = "beta" if host.name == "alpha" else "alpha"
    return host.run(ev.SshLinksChanged((ev.SshLink(other, f"me@{other}", state, detail),)))


def reconnect(world):
    for host in world.hosts:
        host.open()
        host.run(ev.HeartbeatDue())
    world.settle()
