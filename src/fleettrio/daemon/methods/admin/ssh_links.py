"""The operator's method for the links of `fleettrio connect`."""

from fleettrio.daemon.fleet.ssh.keeper import SshLinks
from fleettrio.daemon.socket.auth.callers import Caller
from fleettrio.daemon.socket.permissions import operator_only
from fleettrio.daemon.socket.service import Connection, Handler
from fleettrio.schema import Done
from fleettrio.schema.links import ReloadLink


class LinkMethods:
    """The handler for `connect` and `disconnect`."""

    def __init__(self, links: SshLinks) -> None:
        self._links = links

    def methods(self) -> dict[str, Handler]:
        return {"reload_link": operator_only(self.reload_link, "open or close a link")}

    async def reload_link(self, params: ReloadLink, _caller: Caller, _connection: Connection) -> Done:
        self._links.reload(params.host, reopen=params.reopen)
        return Done(f"reloaded the link to {params.host}")
