"""Read a verifier's answer, and derive each task's verdict, without I/O.

A *verification* is a task that no list shows. Its first attempts are the verifier's. If the runner has then seen a test
fail, it is queued once more as the *repair*, which is combined like any task. It is nobody's successor.
"""

import re
from collections.abc import Collection, Iterable

from fleettrio._util.answers import shorten
from fleettrio.runs.model.graph import Node
from fleettrio.runs.model.records import SUCCEEDED, UNFINISHED, Claim, Task

_MAX_LINE = 1_000
_MAX_CLAIMS = 64
_LINE = re.compile(r"(?im)^[-+*#_` \t]*task (\d{1,9})[*_`]*:[*_` ]*(?:done[*_`.\r ]*$|gap[*_`]*:[*_]* *(.+))")


def claims_in(answer: str, numbers: Collection[int]) -> list[Claim]:
    """Return the lines about these tasks. `done` with any further word is not one."""
    found = (line for line in _LINE.finditer(answer) if int(line[1]) in numbers)
    claims = dict.fromkeys((int(line[1]), shorten((line[2] or "").strip("* \r"), _MAX_LINE)) for line in found)
    return [Claim(n, gap) for n, gap in claims][:_MAX_CLAIMS]


def gaps_of(verification: Task, numbers: Iterable[int]) -> list[Claim]:
    """Return the gaps of these tasks that a test has shown."""
    return [claim for n in numbers for claim in verification.claims if claim.n == n and claim.is_shown]


def is_repairing(verification: Task | Node) -> bool:
    """Return whether a repair awaits its turn, is at work, or has yet to be combined."""
    is_uncombined = verification.state in SUCCEEDED and not verification.combined
    return bool(verification.repairs) and (is_uncombined or verification.state in ("verified", *UNFINISHED))


def verdict_of(verification: Task, n: int) -> str | None:
    """Return a task's `verified`."""
    shown = {claim.test for claim in gaps_of(verification, [n])}
    if shown and is_repairing(verification):
        return None
    if shown and verification.combined == "yes":
        return "repaired" if shown.difference(verification.findings.withdrawn) else "doubt"
    if shown:  # a repair without changes has removed all the tests
        return "doubt" if verification.state == "no-change" else "gap"
    claims = [claim for claim in verification.claims if claim.n == n]
    return None if not claims else "doubt" if any(claim.gap for claim in claims) else "done"
