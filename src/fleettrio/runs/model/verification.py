"""Read a verifier's answer, and derive each task's verdict, without I/O.

A *verification* is a task that no list shows. Its first attempts are the verifier's. If the runner has then seen a test
fail, it is queued once more as the *repair*, which is combined like any task.

A verdict is about a *form* of a task: its words, its follow-ups and its own patches. So it outlasts a replay, a
settlement and a repair, and applies to nothing else. A step and the follow-ups that became tasks share one verdict.
"""

import hashlib
import re
from collections import defaultdict
from collections.abc import Collection, Iterable

from fleettrio._util.answers import shorten
from fleettrio.runs.model.graph import Graph, Node
from fleettrio.runs.model.records import SUCCEEDED, UNFINISHED, Claim, Evidence, Run, Task

MAX_CLAIM_PATCH = 4_000
_MAX_LINE = 1_000
_MAX_CLAIMS = 64
_LINE = re.compile(r"(?im)^[-+*#_` \t]*task (\d{1,9})[*_`]*:[*_` ]*(?:done[*_`.\r ]*$|gap[*_`]*:[*_]* *(.+))")


def claims_in(answer: str, numbers: Collection[int]) -> list[Claim]:
    """Return the lines about these tasks. `done` with any further word is not one."""
    found = (line for line in _LINE.finditer(answer) if int(line[1]) in numbers)
    claims = dict.fromkeys((int(line[1]), shorten((line[2] or "").strip("* \r"), _MAX_LINE)) for line in found)
    return [Claim(n, gap) for n, gap in claims][:_MAX_CLAIMS]


def gaps_of(verification: Task | Node, numbers: Iterable[int]) -> list[Claim]:
    """Return the gaps of these tasks that a test has shown."""
    return [claim for n in numbers for claim in verification.claims if claim.n == n and claim.is_shown]


def claimed_tests(verification: Task, numbers: Iterable[int]) -> tuple[list[str], list[str]]:
    """Return the failing tests of these tasks, and all the verifier's tests."""
    own = [claim.test for claim in gaps_of(verification, numbers)]
    everyone = [claim.test for claim in verification.claims]
    return own, everyone


def is_repairing(verification: Task | Node) -> bool:
    """Return whether a repair awaits its turn, is at work, or has yet to be combined."""
    is_uncombined = verification.state in SUCCEEDED and not verification.combined
    return bool(verification.repairs) and (is_uncombined or verification.state in ("verified", *UNFINISHED))


class Verdicts:
    """What the verifications of a run say about its steps now."""

    def __init__(self, run: Run, graph: Graph, evidence: Evidence) -> None:
        self._run = run
        self._graph = graph
        self._evidence = evidence
        self._closed = set(evidence.closed_gaps)
        self._dropped = sorted(node.n for node in graph if node.dropped_by and not node.is_own)
        self._verifications = defaultdict[int, list[Node]](list)
        """By task, oldest first."""
        for node in sorted(graph, key=lambda each: each.n):
            for n in node.verifies:
                self._verifications[n].append(node)

    def members(self, n: int) -> list[Node]:
        """Return a step, and those of its follow-ups that the combined work has."""
        family = map(self._graph.__getitem__, self._graph.family(n))
        return [node for node in family if node.n == n or node.is_present]

    def form(self, n: int) -> str:
        """Return a digest of all that a verdict about a step rests on."""
        facts: list[object] = []
        for node in self.members(n):
            facts.append((node.key, answered_count(node), [patch.end for patch in node.patches]))
            if node.state == "no-change":  # it has relied on other work, which may have gone
                facts.append((self._dropped, self._run.rewrites))
        return hashlib.sha256(ascii(facts).encode()).hexdigest()[:32]

    def latest(self, n: int) -> Node | None:
        """Return the verification that has got a step in its present form."""
        form = self.form(n) if n in self._verifications else ""
        return next((each for each in reversed(self._verifications.get(n, ())) if each.subjects.get(n) == form), None)

    def with_gaps(self, n: int) -> list[Node]:
        """Return the verifications that have shown a gap in any form of a step."""
        return [each for each in self._verifications.get(n, ()) if gaps_of(each, [n])]

    def open_gaps(self, n: int) -> list[Node]:
        """Return those whose tests the combined work has not been seen to pass."""
        return [each for each in self.with_gaps(n) if (each.n, n) not in self._closed]

    def repairs(self, n: int) -> list[Node]:
        """Return those whose repair is in the combined work."""
        return [each for each in self.with_gaps(n) if each.combined == "yes"]

    def needs_verdict(self, node: Node) -> bool:
        """Return whether a task must be verified, and has not been. One without any work is a decision already."""
        if not (self._run.verifiers and self._run.extra.verify):
            return False
        if node.is_own or node.continues or node.is_update or not node.is_present:
            return False

        lacks_work = node.n in self._evidence.undone or (node.state == "no-change" and bool(node.left))
        if lacks_work and len(self.members(node.n)) == 1:
            return False
        return not self._claims(node.n) and node.waived != self.form(node.n)

    def verdict(self, n: int) -> str | None:
        """Return a task's `verified`."""
        node = self._graph[n]
        if node.dropped_by or node.state in UNFINISHED:
            return None
        if node.continues:
            is_done = node.is_present and self.verdict(self._graph.family(n)[0]) == "done"
            return "done" if is_done else None

        if gaps := self.open_gaps(n):
            return None if all(map(is_repairing, gaps)) else "gap"

        claims = self._claims(n)
        if not claims:
            return None
        if any(claim.is_shown for claim in claims):
            return "repaired" if self.repairs(n) else "done"
        return "doubt" if any(claim.gap for claim in claims) else "done"

    def _claims(self, n: int) -> list[Claim]:
        latest = self.latest(n)
        return [claim for claim in latest.claims if claim.n == n] if latest and not latest.is_verifying else []


def answered_count(task: Task | Node) -> int:
    """Return how many of its follow-ups a task's result answers. The others have failed."""
    return task.patches[-1].follow_up_count if task.commit and task.patches else len(task.follow_ups)


def obstacle_of(run: Run) -> str:
    """Return why no verifier can start, or ""."""
    if run.combined.check == "failed":
        return "check-failed"
    if run.is_stopped:
        return "cancelled"
    return "" if ready_verifiers(run) else "no-agent"


def ready_verifiers(run: Run) -> set[str]:
    return {agent.profile for agent in run.agents if agent.state == "ready"}.intersection(run.verifiers)
