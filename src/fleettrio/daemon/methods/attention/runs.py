"""The items and notifications of runs. The core, which sends the other notifications, does not know of runs."""

from collections.abc import Iterable

import trio

from fleettrio.core.model.actions import Notify
from fleettrio.core.state.recent import Recent
from fleettrio.daemon.notify import Notifier
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.schema.attention import AttentionItem
from fleettrio.schema.runs import RunSummary

_EVENTS = {"finished": "reply", "stalled": "blocked", "refused": "failed", "unreadable": "failed"}
"""The states that need the operator, each with its event in `[notify] on`."""
_MAX_REMEMBERED = 4_096


def run_items(runs: Iterable[RunSummary]) -> list[AttentionItem]:
    """Return an item for each run whose final results have not been fetched, unless the operator has ended it."""
    return [
        AttentionItem(
            id=run.id,
            kind="run",
            host=run.host,
            since=run.since,
            target=run.name,
            state=run.state,
            reason="incomplete" if run.state == "finished" and run.exit_code else run.reason,
            count=sum(run.counts.values()),
            preview=_preview(run),
        )
        for run in runs
        if not (run.fetched_at or (run.is_stopped and run.state == "finished"))
    ]


def _preview(run: RunSummary) -> str:
    counts = ", ".join(f"{count} {state}" for state, count in run.counts.items())
    return counts and f"{run.project_name}: {counts}"


def needs_operator(item: AttentionItem) -> bool:
    return item.kind == "run" and item.state in _EVENTS


def is_unfinished(item: AttentionItem) -> bool:
    return item.state not in ("finished", "refused", "unreadable")


class RunAlerts:
    """Notifies the operator once when a run enters a state, and of the same state at most once in the interval.

    A notification is recorded after it was sent, among the dismissals, so that a restart neither loses nor repeats it.
    """

    def __init__(self, executor: Executor, notifier: Notifier) -> None:
        self._executor = executor
        self._notifier = notifier
        self._sent_at = Recent[float](_MAX_REMEMBERED)

    async def notify(self, items: Iterable[AttentionItem]) -> None:
        """Send the notifications that are due for these worded items. May raise `StoreError`."""
        store = self._executor.store
        settings = self._notifier.section
        wanted = [item for item in items if needs_operator(item) and _EVENTS[item.state] in settings.on]
        told = await store.dismissed() if wanted else {}
        for item in wanted:
            key = f"notified {item.id} {item.state}"
            sent_at = self._sent_at.get((item.id, item.state))
            if told.get(key) != item.since and (not sent_at or trio.current_time() >= sent_at + settings.interval_s):
                self._sent_at.put((item.id, item.state), trio.current_time())
                await self._notifier.send(Notify(what=_EVENTS[item.state], text=f"{item.text}: {item.command}"))
                await store.dismiss({key: item.since}, self._executor.clock.now().wall)
