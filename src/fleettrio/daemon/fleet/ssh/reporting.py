"""Report the states of this host's ssh links to the core."""

from fleettrio.core.model.events import SshLink, SshLinksChanged
from fleettrio.daemon.fleet.ssh.keeper import SshLinks
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.ids import HostId


async def report_links(links: SshLinks, executor: Executor) -> None:
    """Run until cancelled."""
    while True:
        changed = links.changed
        states = tuple(SshLink(HostId(view.host), view.ssh, view.state, view.detail) for view in links.views())
        await executor.handle(SshLinksChanged(states))
        await changed.wait()
