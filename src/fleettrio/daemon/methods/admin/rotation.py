"""The operator's method for replacing this host's signing key."""

from fleettrio.daemon.fleet.rotation import KeyRotator
from fleettrio.daemon.socket.auth.callers import Caller
from fleettrio.daemon.socket.permissions import operator_only
from fleettrio.daemon.socket.service import Connection, Handler
from fleettrio.schema.rotation import Rotate, RotationStatus


class RotationMethods:
    """The handler for `host rotate`."""

    def __init__(self, rotator: KeyRotator) -> None:
        self._rotator = rotator

    def methods(self) -> dict[str, Handler]:
        return {"rotate": operator_only(self.rotate, "rotate this host's key")}

    async def rotate(self, params: Rotate, _caller: Caller, _connection: Connection) -> RotationStatus:
        return await self._rotator.rotate(params)
