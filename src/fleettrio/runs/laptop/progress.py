"""Work out how far each item of a task file has got in the caller's HEAD, over all runs of that file."""

import dataclasses
from collections import defaultdict
from collections.abc import Collection, Iterable
from typing import Literal, NamedTuple

from fleettrio._util.transfers import Call
from fleettrio.git.scratch_repository import ScratchRepository
from fleettrio.runs.laptop.merged import Standing, is_on_own_branch, standings
from fleettrio.runs.laptop.results import recorded_results
from fleettrio.runs.laptop.source import file_of
from fleettrio.schema.runs import GapTests, MergedRun, Part, RunResults


@dataclasses.dataclass
class Item:
    """The state of one item. `left` and `follow_ups` are what a new run must do besides or, if `begun`, instead."""

    state: Literal["open", "begun", "merged", "no-change", "dropped"] = "open"
    left: list[str] = dataclasses.field(default_factory=list)
    follow_ups: list[str] = dataclasses.field(default_factory=list)
    failure: str = ""
    gaps: list[GapTests] = dataclasses.field(default_factory=list)

    @property
    def is_done(self) -> bool:
        return self.state not in ("open", "begun")


class Judged(NamedTuple):
    """A part, and whether HEAD has it."""

    part: Part
    standing: Standing


class Progress:
    """The items of `runs`, oldest first, in `head` or else HEAD. Only runs that have one of `keys` are judged."""

    def __init__(
        self, repo: ScratchRepository, runs: Iterable[RunResults], keys: Collection[str], head: str = ""
    ) -> None:
        self.items = defaultdict[str, Item](Item)
        self.parts = defaultdict[str, list[Judged]](list)
        """By the id of their run."""
        recorded: set[str] = set()
        for run in runs:
            for key in set(run.omitted).intersection(keys) - recorded:  # its run was pruned by 0.6.0
                self.items[key] = Item("merged" if _has_base(repo, run) else "open")
            recorded.update(part.key for part in run.parts)
            if any(part.key in keys for part in run.parts):
                self.parts[run.summary.id] = [*map(Judged, run.parts, standings(repo, run, head), strict=True)]
            by_key = defaultdict[str, list[Judged]](list)
            for each in self.parts[run.summary.id]:
                by_key[each.part.key].append(each)
            by_key.pop("", None)
            for key, parts in by_key.items():
                self.items[key] = _after(self.items[key], parts)

    def closed(self, run: RunResults) -> set[int]:
        """Return the tasks of a run that HEAD no longer needs."""
        parts = self.parts[run.summary.id]
        is_open = (part for part, standing in parts if standing != "merged" or part.left)
        return {part.n for part, _ in parts} - {part.n for part in is_open if not self.items[part.key].is_done}


def progress_since(repo: ScratchRepository, run: RunResults, head: str = "") -> Progress:
    """Return the progress of one run's items."""
    file = file_of(run.source)
    runs = [
        each
        for each in recorded_results(repo)
        if file_of(each.source) == file and (file or each.stem == run.stem) and each.summary.id != run.summary.id
    ]
    runs = sorted((*runs, run), key=lambda each: each.summary.created_at)
    return Progress(repo, runs, {part.key for part in run.parts}, head)


def report_merged(call: Call, repo: ScratchRepository, run: RunResults, progress: Progress) -> None:
    """Tell the host, which keeps a run until its work is in a branch of the caller's."""
    if is_on_own_branch(repo):
        call("run.merged", MergedRun(run.summary.host, run.summary.id, sorted(progress.closed(run)), run.revision))


def _after(item: Item, parts: list[Judged]) -> Item:
    """Return an item's state after a run with these parts of it, of which the first is the step itself."""
    (first, standing), *_ = parts
    wanted = [each for each in parts if each.part.state not in ("dropped", "removed")]
    if first.state == "removed":
        return item
    if first.state == "dropped":
        return item if item.state == "merged" else Item("dropped")
    is_begun = item.state in ("begun", "merged")
    if standing != "merged" or (first.is_rest and not is_begun):
        asked = [*item.follow_ups, *(text for part, _ in wanted for text in part.follow_ups)]
        failure = wanted[-1].part.failure or ("" if first.commit else item.failure)
        if item.state == "merged":
            return item
        return Item("begun" if is_begun else "open", item.left, asked, failure, item.gaps)
    left = [part.left for part, _ in wanted if part.left]
    asked = [text for part, standing in wanted if standing != "merged" for text in part.follow_ups]
    if left or asked:
        return Item("begun", left, asked, wanted[-1].part.failure, [gap for part, _ in wanted for gap in part.gaps])
    return Item("merged" if is_begun or any(part.commit for part, _ in wanted) else "no-change")


def _has_base(repo: ScratchRepository, run: RunResults) -> bool:
    return repo.git("merge-base", run.summary.base, repo.head, empty_on=(1, 128)) == run.summary.base
