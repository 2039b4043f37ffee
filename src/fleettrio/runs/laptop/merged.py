"""Decide whether the caller's HEAD has a run's work. `run`, `review` and `prune` all ask here.

A change is merged if HEAD has its lines in their places, or has what later commits have made of them. Fewer than half
may have been removed again. A squash may lack a tenth, as after a correction. In doubt, it is not merged.
"""

import bisect
import contextlib
import functools
import re
from collections.abc import Mapping, Sequence
from typing import Literal

from fleettrio.git.projects.branches import current_ref
from fleettrio.git.scratch_repository import ScratchRepository
from fleettrio.runs.audit.names import LOCK
from fleettrio.runs.audit.trees import blobs_of
from fleettrio.runs.git.command import Change, Git, GitError
from fleettrio.runs.laptop.fates import Head
from fleettrio.runs.laptop.results import recorded_results
from fleettrio.schema.runs import Part, RunResults

Standing = Literal["merged", "reverted", "absent"]
_Verdict = Literal[Standing, "replaced", "empty"]
"""Later work has `replaced` all its lines, or it is `empty` apart from undoing the work that it builds on."""
_KEPT_PER_MISSING = 9


def git_of(repo: ScratchRepository) -> Git:
    return Git(repo.folder, {}).using(GIT_DIR=repo.scratch)


def is_on_own_branch(repo: ScratchRepository, name: str = "") -> bool:
    """Return whether HEAD is a branch, and not one of the run `name` or, by default, of any run."""
    head = current_ref(repo)
    run = re.escape(name) or r"[\w-]+"
    return bool(repo.head and head) and not re.match(
        rf"refs/heads/run[/-]{run}[/-](?:all\b|proposed\b|(?:gap-)?\d)", head
    )


def standings(repo: ScratchRepository, results: RunResults) -> list[Standing]:
    """Judge each part. One that a later run has removed stays merged, as long as that run is."""
    found = _standings(repo, repo.head, results)
    if "reverted" in found:
        later = [run for run in recorded_results(repo) if run.summary.created_at > results.summary.created_at]
        spans = [(run.head, tip) for run in later if (tip := run.summary.combined.commit)]
        fetched = git_of(repo).commits(tip for _, tip in spans)
        spans = [span for span in spans if span[1] in fetched]
        at_commit = functools.cache(lambda commit: _standings(repo, commit, results))
        is_merged = functools.cache(lambda span: _has(repo, repo.head, *span))

        def is_replaced(at: int) -> bool:
            first = bisect.bisect_left(spans, True, key=lambda span: at_commit(span[1])[at] == "reverted")
            return any(at_commit(span[0])[at] == "merged" and is_merged(span) for span in spans[first : first + 1])

        found = ["merged" if each == "reverted" and is_replaced(at) else each for at, each in enumerate(found)]
    return found


def _standings(repo: ScratchRepository, head: str, results: RunResults) -> list[Standing]:
    """A part that leaves no trace is judged by those that come after it, or before it."""
    parts = results.parts
    tip = results.summary.combined.commit
    has_all = functools.cache(lambda: _has(repo, head, results.head, tip))
    verdicts = _verdicts(repo, head, results.summary.base, parts)
    implied: set[int] = set()
    for at, part in reversed([*enumerate(parts)]):
        if verdicts[at] == "replaced":
            is_implied = at in implied or (part.final == tip and has_all())
            verdicts[at] = "merged" if is_implied or _has(repo, head, part.origin, part.commit) else "absent"
        if verdicts[at] == "merged" or at in implied:
            implied.update(part.after)
    found: list[Standing] = []
    for part, verdict in zip(parts, verdicts, strict=True):
        has_result = part.commit or part.state == "no-change"
        is_merged = verdict == "merged" or (
            verdict == "empty" and has_result and all(found[at] == "merged" for at in part.after)
        )
        found.append("merged" if is_merged else "reverted" if verdict == "reverted" else "absent")
    return found


def has_work_of(repo: ScratchRepository, tip: str) -> bool:
    """Judge all of a branch as one change, for a run of which the clone has no record."""
    base = repo.git("merge-base", tip, repo.head, empty_on=(1,))
    return base == tip or _has(repo, repo.head, base, tip)


def _has(repo: ScratchRepository, head: str, origin: str | None, commit: str | None) -> bool:
    whole = Part(n=0, key="", state="succeeded", origin=origin, commit=commit)
    return bool(origin) and _verdicts(repo, head, origin or "", [whole]) == ["merged"]


def _verdicts(repo: ScratchRepository, head: str, base: str, parts: Sequence[Part]) -> list[_Verdict]:
    judged: Mapping[int, _Verdict] = {}
    if head not in ("", base):
        fetched = git_of(repo).commits({each for part in parts for each in (part.commit, part.final) if each})
        spans = (
            (at, part.origin, fetched[part.commit], fetched.get(part.final or "", part.commit))
            for at, part in enumerate(parts)
            if part.origin and part.commit and part.commit in fetched
        )
        judged = _judge(repo, head, base, *spans)
    return [judged.get(at, "absent" if part.commit else "empty") for at, part in enumerate(parts)]


@functools.lru_cache  # a command asks more than once, and commits never change
def _judge(repo: ScratchRepository, head: str, base: str, *spans: tuple[int, str, str, str]) -> Mapping[int, _Verdict]:
    """Judge the parts with these positions, origins, commits and final commits. One that is omitted is absent."""
    git = git_of(repo)
    verdicts: dict[int, _Verdict] = {}
    changes: dict[tuple[int, str, str], list[Change]] = {}
    for at, origin, commit, final in spans:
        with contextlib.suppress(GitError):  # a partial clone may lack an object
            found = git.changes("diff-tree", origin, commit)
            changes[at, commit, final] = [one for one in found if not LOCK.search(one.path)] or found
    with blobs_of(git) as blobs:
        judge = Head(blobs, head, base, {one.path for found in changes.values() for one in found})
        for (at, commit, final), found in changes.items():
            with contextlib.suppress(GitError):
                fates = judge.fates(found, commit, final)
                kept, removed, missing = fates["kept"], fates["removed"], fates["missing"]
                if not kept + removed + missing:
                    verdicts[at] = "absent" if fates["not-undone"] else "replaced" if found and not fates else "empty"
                elif missing * _KEPT_PER_MISSING <= kept:
                    verdicts[at] = "merged" if kept > removed + missing else "reverted"
    return verdicts
