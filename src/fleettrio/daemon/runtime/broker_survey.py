"""The latest state of a session's broker. `daemon.fleet.upkeep` records it for `status` and the metrics."""

import trio


class BrokerSurvey:
    """The findings of the latest round, and the means to ask for another."""

    def __init__(self) -> None:
        self.problem, self.fix = "", ""
        """The error for a part of the topology that this host cannot restore, and its remedy."""
        self.is_report_queue_unbound = False
        """True if this host, as the reporter, found no queue for a reported dead letter. No round can test that."""
        self.waiting: int | None = None
        """The messages in this host's queues that the broker has not handed over."""
        self.unreported: int | None = None
        self.reported: int | None = None
        """The dead letters that await a reporter, and those that are stored. None if this host may not count them."""
        self._requested = trio.Event()
        self._next_round_done = trio.Event()

    @property
    def is_broken(self) -> bool:
        return bool(self.problem) or self.is_report_queue_unbound

    def note_problem(self, problem: str, fix: str) -> None:
        self.problem, self.fix = problem, fix

    def note_counts(self, waiting: int, *, unreported: int | None, reported: int | None) -> None:
        self.waiting, self.unreported, self.reported = waiting, unreported, reported

    def note_move(self, *, is_unroutable: bool) -> None:
        """Record the result of moving a reported dead letter to its queue."""
        self.is_report_queue_unbound = is_unroutable

    def request_round(self) -> None:
        self._requested.set()

    async def refresh(self) -> None:
        """Wait for a round that begins after this call. The caller needs a deadline, since the session may end."""
        done = self._next_round_done
        self.request_round()
        await done.wait()

    async def next_round(self, interval_s: float) -> trio.Event:
        """Wait for the interval or for a request. Return the event to set at the end of the round."""
        with trio.move_on_after(interval_s):
            await self._requested.wait()
        done = self._next_round_done
        self._requested, self._next_round_done = trio.Event(), trio.Event()
        return done
