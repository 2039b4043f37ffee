"""The method that returns the daemon's Prometheus metrics."""

from collections.abc import Awaitable, Callable

from fleettrio.daemon.socket.auth.callers import Caller
from fleettrio.daemon.socket.service import Connection, Handler
from fleettrio.schema import Empty, Metrics


class MetricsMethods:
    """The handler for `metrics`. Like `status`, it needs no identity, because a cron job has none."""

    def __init__(self, scrape: Callable[[], Awaitable[bytes]]) -> None:
        self._scrape = scrape

    def methods(self) -> dict[str, Handler]:
        return {"metrics": self.metrics}

    async def metrics(self, _params: Empty, _caller: Caller, _connection: Connection) -> Metrics:
        return Metrics((await self._scrape()).decode())
