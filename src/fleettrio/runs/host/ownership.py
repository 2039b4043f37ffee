"""Decide whether a list of tasks is a new version of a run's list, which may then replace it."""

from collections.abc import Set as AbstractSet
from typing import NamedTuple

from fleettrio.runs.model.records import RunError


class Listing(NamedTuple):
    """A list, and what is known of its origin."""

    source: str
    """`CLONE/FILE`, without `FILE` for a stream. Empty if it came from 0.5.0."""
    folder: str
    tasks: AbstractSet[str]


def other_origin(stored: Listing, given: Listing, *, is_known: bool) -> str:
    """Say where `given` comes from if it is another list. `is_known` is whether its clone has a record of the run."""
    stored_clone, _, stored_file = stored.source.partition("/")
    given_clone, _, given_file = given.source.partition("/")
    has_sources = bool(stored.source and given.source)
    if stored.folder != given.folder:
        return "another folder"
    if stored_clone != given_clone if has_sources else not is_known:
        return "another clone"
    if has_sources and stored_file != given_file:
        return "" if stored.tasks <= given.tasks else "another file"  # it may have been moved
    is_same_file = has_sources and bool(given_file)
    return "" if is_same_file or not stored.tasks or stored.tasks & given.tasks else "a list with other tasks"


def refusal(name: str, origin: str) -> RunError:
    hint = "to start another run, add --new or choose a --name; to update this one, use its own list and folder"
    return RunError(
        "other-list", f"the run {name} was started from {origin}, so this list cannot replace its own", hint
    )
