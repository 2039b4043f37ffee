"""Keeps an unexpected exception in the work for one agent from ending the daemon."""

import contextlib
import dataclasses
from collections.abc import Iterator

from fleettrio._util.observe import COUNTERS, get_logger
from fleettrio.errors import StoreError, first_of

log = get_logger("tasks")


@dataclasses.dataclass(slots=True)
class Outcome:
    """The result of an `isolated` block."""

    error: str = ""
    """Empty unless the block failed. Senders see it, so it names only the exception's type."""


@contextlib.contextmanager
def isolated(task: str, agent: str = "") -> Iterator[Outcome]:
    """Log, count and suppress an exception. Cancellation propagates, as does `StoreError`, which affects everyone."""
    outcome = Outcome()
    try:
        yield outcome
    except* StoreError:
        raise
    except* Exception as group:
        log.exception("internal error", task=task, agent=agent, exc_info=first_of(group))
        COUNTERS.count("internal-error", task)
        outcome.error = f"{task} failed with {type(first_of(group)).__name__}; see `fleettrio logs`"
