"""Store what the adapter of an agent without a terminal has recorded (`integrations.harnesses.journal`)."""

from collections.abc import Callable
from pathlib import Path

from fleettrio.integrations.harnesses.journal import Entry, read_entries
from fleettrio.runs.host.store import RunStore
from fleettrio.runs.host.views import bounded
from fleettrio.runs.model.records import Task


def journal_of(store: RunStore, agent: str) -> Path:
    return store.folder / f"{agent}.journal"


def collect(store: RunStore, task: Task, mask: Callable[[str], str]) -> None:
    """Add the new entries to the task and to the run, each exactly once."""
    entries, end = read_entries(journal_of(store, task.attempt.agent), task.attempt.journal_read)
    if not entries:
        return
    with store.editing(task.n) as stored:
        stored.attempt.journal_read = end
        denied = [mask(entry.denied) for entry in entries if entry.denied]
        note_refusals(stored, denied, [mask(entry.question) for entry in entries if entry.question])
        for entry in entries:
            stored.usage = entry.usage.plus(stored.usage) if entry.usage else stored.usage
        store_quota(store, entries)


def note_refusals(task: Task, denied: list[str], questions: list[str]) -> None:
    task.denied = bounded([*task.denied, *denied])
    task.questions = bounded([*task.questions, *questions])
    task.attempt.was_refused |= bool(denied or questions)


def store_quota(store: RunStore, entries: list[Entry]) -> None:
    if windows := [window for entry in entries for window in entry.quota]:
        with store.editing_run() as run:
            run.quota = [*{(each.profile, each.name): each for each in (*run.quota, *windows)}.values()]
