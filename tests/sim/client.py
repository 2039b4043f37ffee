"""A simulated client of a pull entity."""

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING

from fleettrio.core.model import requests as ask
from fleettrio.core.model.calls import Offered
from fleettrio.daemon.agents.bodies import load_for_delivery
from tests.sim.disk import is_store_failure
from tests.sim.history import Party, message_number

if TYPE_CHECKING:
    from tests.sim.host import Host
    from tests.sim.process import Process


class Client:
    """Pulls messages and confirms them in a later call. It may crash in between and return with a new session."""

    def __init__(self, host: Host, party: Party) -> None:
        self._host = host
        self._world = host.world
        self.party = party
        self._session_count = 0
        self._session = ""
        self._cursor = 0
        """The cursor of the messages received but not yet confirmed, or 0."""
        self._new_session()
        self.hang_ups: list[float] = []
        """When a daemon saw it disconnect."""
        self.answer: Callable[[int, Party], Awaitable[None]]
        """Answers the question with this number."""

    def _new_session(self) -> None:
        self._session_count += 1
        self._session = f"{self.party.address}-{self._session_count}"
        self._cursor = 0

    async def tick(self) -> None:
        """Pull, confirm or occasionally crash, and schedule the next tick."""
        rng, is_healed = self._world.rng, self._world.faults.is_healed
        self._world.after(self._pause_s(), self.tick)
        process = self._host.process
        if process is None:
            return
        session = self._session
        if not is_healed and rng.random() < 0.08:
            self._new_session()
            self._world.history.record_fault("aborted call", self.party.gid)
            await process.enter(lambda: self._hang_up(process, session))
        elif self._cursor and rng.random() < 0.8:
            await process.enter(self._confirm)
        else:
            await process.enter(self._pull)

    async def _hang_up(self, process: Process, session: str) -> None:
        self.hang_ups.append(self._world.now)
        await process.executor.handle(ask.CallEnded(None, session, gone=True, hung_up=True))

    def _pause_s(self) -> float:
        rng = self._world.rng
        if not self._world.faults.is_healed:
            return rng.uniform(0.5, 6.0)
        return rng.uniform(6.0, 10.0) if self._world.is_quiet and not self._cursor else rng.uniform(0.5, 2.0)

    async def _pull(self) -> None:
        process, session = self._host.process, self._session
        assert process is not None
        call = process.calls.new()

        async def callback(result: object) -> None:
            if result is None:  # the long poll timed out, and another will follow
                await process.executor.handle(ask.CallAgain(session, self.party.gid))
                return
            if is_store_failure(result):
                return
            assert isinstance(result, Offered)
            rows = await process.store.lookup_inbox(result.keys)
            stored = await load_for_delivery(result.keys, process.executor)
            process.step()
            if session != self._session or not result.keys:
                return
            self._cursor = result.cursor
            for row, message in zip(rows, stored, strict=True):
                assert row is not None
                if message is None:  # it was erased after the offer, and the daemon leaves it out
                    assert (row.msg_id, row.from_host) in process.executor.gateway.erasures.records
                    continue
                store = self._host.store_number
                text = message.body.decode()
                if text.startswith("?"):
                    self._on_question(message_number(text))
                    continue
                self._world.history.record_pull(text, self.party, store, row.repeat, session, result.cursor)

        process.calls.callbacks[call] = callback
        is_long_poll = not self._world.is_quiet and self._world.rng.random() < 0.5
        if is_long_poll:
            process.schedule(self._world.rng.uniform(2.0, 6.0), lambda: self._time_out(process, call, session))
        await process.executor.handle(ask.PullRequested(call, session, self.party.gid, 50, wait=is_long_poll))

    async def _time_out(self, process: Process, call: int, session: str) -> None:
        """Time out a long poll that is still open."""
        if call in process.calls.callbacks:
            await process.executor.handle(ask.CallTimedOut(call, session))

    def _on_question(self, number: int) -> None:
        """Schedule the answers to a question: usually one, sometimes none or two."""
        rng = self._world.rng
        for _ in range(rng.choice((0, 1, 1, 1, 1, 2))):
            self._world.after(rng.uniform(0.2, 5.0), lambda: self.answer(number, self.party))

    async def _confirm(self) -> None:
        process = self._host.process
        assert process is not None
        cursor, self._cursor = self._cursor, 0
        self._world.history.record_confirm(self._session, cursor)
        call = process.calls.new()
        await process.executor.handle(ask.Confirmed(call, self._session, cursor))
