"""Decide whether the caller's branch has a run's work. `run`, `review` and `prune` all ask here.

An update skips what is `merged` or `reverted`, so in doubt a part is `absent`.
"""

import bisect
import contextlib
import functools
import re
from collections.abc import Sequence

from fleettrio.git.projects.branches import current_ref
from fleettrio.git.scratch_repository import ScratchRepository
from fleettrio.runs.git.command import Git, GitError
from fleettrio.runs.laptop import arrivals
from fleettrio.runs.laptop.arrivals import Arrivals, Combination, FetchedPart
from fleettrio.runs.laptop.blob_diffs import diffs_of
from fleettrio.runs.laptop.fates import Head
from fleettrio.runs.laptop.results import recorded_results
from fleettrio.schema.runs import Part, RunResults

Standing = arrivals.Standing


def git_of(repo: ScratchRepository) -> Git:
    return Git(repo.folder, {}).using(GIT_DIR=repo.scratch)


def is_on_own_branch(repo: ScratchRepository, name: str = "") -> bool:
    """Return whether HEAD is a branch, and not one of the run `name` or, by default, of any run."""
    head = current_ref(repo)
    run = re.escape(name) or r"[\w-]+"
    return bool(repo.head and head) and not re.match(
        rf"refs/heads/run[/-]{run}[/-](?:all\b|proposed\b|(?:gap-)?\d)", head
    )


def standings(repo: ScratchRepository, results: RunResults, head: str = "") -> list[Standing]:
    """Judge each part in the commit `head`, by default HEAD.

    One that a later run has removed stays merged, as long as that run is.
    """
    head = head or repo.head
    series = Combination(results.summary.base, results.head, results.summary.combined.commit or "")
    at_commit = functools.cache(lambda commit: _standings(repo, commit, series, results.parts))
    found = at_commit(head)
    if "reverted" in found:
        later = [run for run in recorded_results(repo) if run.summary.created_at > results.summary.created_at]
        spans = [(run.head, tip) for run in later if (tip := run.summary.combined.commit)]
        fetched = git_of(repo).commits(tip for _, tip in spans) if spans else {}
        spans = [span for span in spans if span[1] in fetched]
        is_merged = functools.cache(lambda span: _has(repo, head, *span))

        def is_replaced(at: int) -> bool:
            first = bisect.bisect_left(spans, True, key=lambda span: at_commit(span[1])[at] == "reverted")
            return any(at_commit(span[0])[at] == "merged" and is_merged(span) for span in spans[first : first + 1])

        found = ["merged" if each == "reverted" and is_replaced(at) else each for at, each in enumerate(found)]
    return found


def has_work_of(repo: ScratchRepository, tip: str) -> bool:
    """Judge all of a branch as one change, for a run of which the clone has no record."""
    base = repo.git("merge-base", tip, repo.head, empty_on=(1,))
    return base == tip or (bool(base) and _has(repo, repo.head, base, tip))


def _has(repo: ScratchRepository, head: str, origin: str, commit: str) -> bool:
    whole = Part(n=0, key="", state="succeeded", origin=origin, commit=commit)
    return _standings(repo, head, Combination(origin, origin, ""), [whole]) == ["merged"]


def _standings(repo: ScratchRepository, head: str, series: Combination, parts: Sequence[Part]) -> list[Standing]:
    fetched: dict[str, str] = {}
    if head not in ("", series.base):
        names = {name for part in parts for name in (part.commit, part.final, *part.carriers) if name}
        fetched = git_of(repo).commits(names)
    return list(_judge(repo, head, series, *(_piece_of(part, fetched) for part in parts)))


def _piece_of(part: Part, fetched: dict[str, str]) -> FetchedPart:
    carriers = tuple(fetched[name] for name in part.carriers if name in fetched)
    commit, final = (fetched.get(name or "", "") for name in (part.commit, part.final))
    needs_no_change = not part.commit and part.state == "no-change"
    return FetchedPart(part.origin or "", commit, final, carriers, tuple(part.after), needs_no_change)


@functools.lru_cache  # a command asks more than once, and commits never change
def _judge(repo: ScratchRepository, head: str, series: Combination, *pieces: FetchedPart) -> Sequence[Standing]:
    git = git_of(repo)
    gained: set[str] = set()
    if any(piece.commit or piece.carriers for piece in pieces):
        with contextlib.suppress(GitError):  # the clone may lack the base
            gained = set(git("rev-list", head, f"^{series.base}", "--").split())
    with diffs_of(git) as diffs:
        judge = Arrivals(Head(diffs, head, series.base, gained), series, pieces)
        return judge.standings(has_series=functools.cache(lambda: _has(repo, head, series.start, series.tip)))
