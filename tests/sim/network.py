"""The simulated network between a host and the broker, with delays and cuts.

Traffic to the broker keeps its order within a connection, and traffic from the broker within an AMQP channel. The data
lane can fall far behind the control lane. A cut loses the traffic in flight, and each end detects it separately.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING

from fleettrio.daemon.broker.port import Lanes
from tests.support.broker_model.broker import ModelConnection
from tests.support.broker_model.frames import Confirmed, Delivered, Frame, Returned
from tests.support.broker_model.session import SETTINGS, MemoryLink, MemorySession

if TYPE_CHECKING:
    from tests.sim.sessions import Sessions


class SlowConnection(ModelConnection):
    """A model connection whose traffic passes through a `NetworkPath`."""

    path: NetworkPath | None = None
    link: MemoryLink

    def send_frame(self, frame: Frame) -> None:
        if self.path is not None:
            self.path.to_client(self, frame)

    def read(self, operation: Callable[[], None]) -> None:
        assert self.path is not None
        self.path.to_broker(self, lambda: ModelConnection.read(self, operation))


class NetworkPath:
    """Carries both lanes of one broker session."""

    def __init__(self, sessions: Sessions, epoch: int) -> None:
        self._sessions = sessions
        self._world = sessions.world
        self._memory = sessions.broker.memory
        self.epoch = epoch
        self.lanes = self.control, self.data = [MemorySession(self._memory, SETTINGS, n) for n in Lanes.epochs(epoch)]
        self.data.declare_through(self.control.consuming)
        self.is_cut = self._is_flushed = False
        self._busy_until: dict[object, float] = {}
        """The arrival time of the latest item in each ordered stream. Later items cannot overtake it."""
        for link in self._links:
            assert isinstance(link.connection, SlowConnection)
            link.connection.path, link.connection.link = self, link

    @property
    def _links(self) -> list[MemoryLink]:
        return [link for lane in self.lanes for link in (lane.publishing, lane.consuming)]

    def to_broker(self, connection: SlowConnection, step: Callable[[], None]) -> None:
        """Send one write to the broker. The process may crash first."""
        self._sessions.process.step()
        self._transmit(connection, None, step, kind="delay", is_to_broker=True)

    def to_client(self, connection: SlowConnection, frame: Frame) -> None:
        def receive() -> None:
            connection.link.handle_frame(frame)
            self._sessions.on_frame()

        channel = frame.channel if isinstance(frame, Delivered | Confirmed | Returned) else 0
        kind = "reorder" if isinstance(frame, Delivered) else "delay"
        self._transmit(connection, channel, receive, kind=kind, is_to_broker=False)

    def _transmit(
        self,
        connection: SlowConnection,
        channel: int | None,
        step: Callable[[], None],
        *,
        kind: str,
        is_to_broker: bool,
    ) -> None:
        """Run `step` after the network delay, unless a cut has lost it by then."""
        delay = self._world.short_delay()
        if self._world.faults.fires(kind):
            delay += self._world.rng.uniform(0.5, 4.0)
        if connection.link.epoch == self.data.epoch and self._world.faults.fires("slow-data-lane"):
            delay += self._world.rng.uniform(2.0, 12.0)
        stream = connection, channel
        at = max(self._world.now + delay, self._busy_until.get(stream, 0.0))
        self._busy_until[stream] = at
        is_sent_before = not self.is_cut

        async def arrive() -> None:
            if not self.is_cut or (is_to_broker and is_sent_before and self._is_flushed):
                self._memory.pass_time()
                step()

        self._world.after(at - self._world.now, arrive)

    def cut(self, broker_detects_s: float) -> None:
        """Stop all traffic. The broker requeues unacknowledged deliveries when it detects the cut.

        Data written before the cut may still reach the broker, as it can after a process dies.
        """
        if self.is_cut:
            return
        self.is_cut = True
        self._is_flushed = self._world.rng.random() < 0.5
        if self._is_flushed:
            broker_detects_s = max(broker_detects_s, *(at - self._world.now for at in self._busy_until.values()), 0.0)
        self._world.after(broker_detects_s, self._drop_connections)

    async def _drop_connections(self) -> None:
        for link in self._links:
            link.connection.lose("closed")
            self._memory.links.remove(link)

    def close(self) -> None:
        """Close the client's end and give every pending publish a result."""
        self.cut(0.0)
        for lane in self.lanes:
            lane.mark_closed()
            lane.abandon_pending()
