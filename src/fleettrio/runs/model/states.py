"""A task's states, without I/O. The runner stores each step before it has any effect.

    queued ─► prepare ─► work ─► snapshot ─► check ─► end ─► queued, or a final state
                          ▲─────────┴──────────┘ repair or reminder

Before `queued`, a task may be `waiting` or `blocked`, which `model.graph` decides. Any step can lead to `end`, which
alone frees the agent and gives the task its next state. Work that appears after the answer leads from `end` back to
`snapshot`, once. A turn that settles a conflict leads from `snapshot` back to `prepare`, in the same conversation.
"""

from collections.abc import Collection
from typing import NamedTuple

from fleettrio._util.answers import shorten
from fleettrio.runs.model.excerpts import NEEDS_PERSON, admission_in, marked
from fleettrio.runs.model.prompts import (
    CONTINUE,
    MISSED_CHANGE,
    NO_CHANGE,
    failure_of,
    finish_prompt,
    lost_prompt,
    repair_prompt,
    stale_prompt,
)
from fleettrio.runs.model.records import Attempt, Findings, Passed, Step, Task
from fleettrio.runs.model.verification import claims_in
from fleettrio.runs.model.verification_prompts import verdicts_prompt
from fleettrio.schema.runs import MAX_TEXT

MAX_REPAIRS = 2
MAX_CONTINUATIONS = 3
MAX_EXCUSED = 3
_MAX_MARK = 2_000
_UNREPORTED = "a whole report: a part of the answer was lost, and may have named work that is left"
PROVIDER_OUTAGES = ("usage-limit", "overloaded", "login", "credit")
OUTAGES = (*PROVIDER_OUTAGES, "agent-limit", "agent-start")
"""The outcomes that concern a profile, and not the task."""
UNSENDABLE = {
    "no-such-recipient": "session-ended",
    "recipient-gone": "session-ended",
    "oversize": "oversize",
    "key-conflict": "key-conflict",
}
"""The outcome of each refusal that sending again cannot cure."""
_STEPS: dict[Step, tuple[str, str]] = {
    "prepare": ("working", "setup"),
    "work": ("working", "answer"),
    "snapshot": ("checking", "snapshot"),
    "check": ("checking", "check"),
    "end": ("working", "agent-end"),
}
"""The state and reason of each step."""


class _Rule(NamedTuple):
    state: str
    has_result: bool = False
    """Whether the attempt's commit becomes the task's branch."""
    is_empty: bool = False
    """Whether the answer came without changes, so that the task loses an earlier branch."""
    is_repairable: bool = False
    is_continued: bool = False
    """Whether a denied request or a declined question can be its cause."""
    is_retried: bool = False
    is_bounded: bool = False
    """Whether it does not count only `MAX_EXCUSED` times, because the task may be its cause."""
    reason: str = ""
    """The reason of a failure, if that is not the outcome."""
    despite: tuple[str, ...] = ()
    """Which of `reboot` and `disk-full` cannot be its cause. Any other that has occurred replaces the outcome."""


_OUTCOMES = {
    "passed": _Rule("passed", has_result=True, despite=("disk-full",)),
    "unchecked": _Rule("unchecked", has_result=True),
    "no-change": _Rule("no-change", is_empty=True),
    "check-failed": _Rule("check-failed", has_result=True, is_repairable=True),
    "left-failing": _Rule("check-failed", has_result=True),
    "check-error": _Rule("failed", has_result=True, is_repairable=True),
    "weakened-tests": _Rule("failed", has_result=True, is_repairable=True),
    "unfinished": _Rule("failed", has_result=True),
    "verified": _Rule("verified"),
    "settled": _Rule("settled", despite=("disk-full",)),
    "setup-error": _Rule("failed", is_repairable=True, is_retried=True),
    "unclean": _Rule("failed", is_repairable=True),
    "worker-failed": _Rule("failed", is_retried=True, despite=("reboot",)),
    "cancelled": _Rule("cancelled", despite=("disk-full",)),
    **dict.fromkeys(("no answer", "error"), _Rule("failed", is_continued=True, is_retried=True)),
    "filled-disk": _Rule("failed", reason="disk-full", despite=("reboot", "disk-full")),
    "runner-error": _Rule("failed"),
    **dict.fromkeys((*PROVIDER_OUTAGES, "agent-limit"), _Rule("queued")),
    **dict.fromkeys(("agent-start", "crashed", "reboot", "disk-full"), _Rule("queued", is_bounded=True)),
}
_OTHER = _Rule("failed", is_retried=True)
"""A timeout, or another reason of the bus."""
_WHOLE = ("passed", "unchecked", "no-change")
"""The states that promise that the commit is all of the agent's work."""


def _rule(outcome: str) -> _Rule:
    return _OUTCOMES.get(outcome, _OTHER)


def has_result(attempt: Attempt) -> bool:
    return _rule(attempt.outcome).has_result


def replaces_result(task: Task) -> bool:
    """Return whether the attempt that is ending gives the task a new result. A failure never costs passed work."""
    rule = _rule(task.attempt.outcome)
    if task.settles:
        return False
    if not task.fallback:
        return rule.has_result or rule.is_empty

    has_undone_failure = rule.is_empty and bool(task.earlier_failure)
    return rule.state in _WHOLE and not has_undone_failure


def reason_of(step: Step) -> str:
    return _STEPS[step][1]


def enter(task: Task, step: Step) -> None:
    task.attempt.step = step
    task.state, task.reason = _STEPS[step]


def begin(task: Task, attempt: Attempt) -> None:
    attempt.is_settlement = bool(task.settles)
    attempt.left = task.left
    attempt.is_finishing = True  # the first prompt shows that
    attempt.follow_up_count = len(task.follow_ups)
    task.history.append(attempt)
    task.answer = None
    task.output = ""
    enter(task, "prepare")


def tell(task: Task, prompt: str) -> None:
    """Begin a turn."""
    task.turns += 1
    task.attempt.prompt = prompt
    task.attempt.was_refused = False
    enter(task, "work")


def unanswered(attempt: Attempt, failure: str, boot: str) -> str:
    """Return the outcome of a turn that has ended without an answer."""
    return failure if attempt.boot == boot or "reboot" in _rule(failure).despite else "reboot"


def heard(task: Task, answer: str, *, is_incomplete: bool = False) -> None:
    """Record a turn's answer, and its marks. Only an answer whose prompt has shown an admission can withdraw it."""
    attempt = task.attempt
    enter(task, "snapshot")
    admitted = admission_in(answer) or (_UNREPORTED if is_incomplete else "")
    if settling := attempt.settling:
        new = (line for line in admitted.split("\n") if line not in settling.known_left.split("\n"))
        settling.left = all_admissions("" if settling.is_finishing else settling.left, *new)
        settling.is_finishing = False
        settling.answer = shorten(f"{settling.answer}\n{answer}".strip(), MAX_TEXT)
        return

    standing = "" if attempt.is_finishing else attempt.left
    attempt.left = all_admissions(standing, admitted)
    attempt.is_finishing = False
    record_needs_person(task, answer)
    task.answer = shorten(answer, MAX_TEXT)
    attempt.answers.append(task.answer)


def record_needs_person(task: Task, answer: str) -> None:
    """Keep what an answer leaves to a person. An answer without that mark withdraws nothing."""
    task.needs_person = shorten(marked(answer, NEEDS_PERSON), _MAX_MARK) or task.needs_person


def all_admissions(*texts: str) -> str:
    """Join admissions, with each line once."""
    lines = dict.fromkeys(line for text in texts for line in text.split("\n") if line)
    return shorten("\n".join(lines), _MAX_MARK)


def resolved(task: Task, commit: str, unclean: str, lost_work: str, wrong_lines: str) -> bool:
    """Take the step that follows the snapshot of a settlement, or return True if that snapshot can stand.

    The user can decide about single `wrong_lines`, and about an admission. `lost_work` is a failure.
    """
    task.attempt.commit = commit
    if unclean:
        _continue_or_end(task, "unclean", unclean)
        return False

    lost = "\n".join(filter(None, (lost_work, wrong_lines)))
    if lost and _remind(task, "lost-work", lost_prompt(lost)):
        return False
    if lost_work:
        _end_for_loss(task, lost_work)
        return False

    settling = task.attempt.settling
    if settling and settling.left and _remind(task, "unfinished", finish_prompt(settling.left)):
        settling.is_finishing = True
        return False
    return True


def await_files(task: Task) -> None:
    """Keep the conversation after a settlement, for whatever the next preparation finds to do."""
    attempt = task.attempt
    assert attempt.settling is not None
    attempt.settled.append(attempt.settling.n)
    attempt.settling = None
    attempt.held_boot, attempt.boot = attempt.boot, ""
    attempt.commit = ""
    attempt.problems = []
    attempt.noticed = []
    attempt.continuations = 0
    attempt.first_answer = None
    enter(task, "prepare")


def _end_for_loss(task: Task, lost: str) -> None:
    end(task, "unclean", shorten(f"It has lost this work:\n{lost}", _MAX_MARK))


def answered(
    task: Task, commit: str, unclean: str, lost: str, *, has_changes: bool, has_check: bool, remembers: bool
) -> None:
    """Take the step that follows the snapshot of an answer. A stateless agent `remembers` no earlier turn."""
    attempt = task.attempt
    if attempt.first_answer is not None and commit == attempt.commit:
        task.answer = attempt.first_answer
    attempt.first_answer = None
    must_check = has_check and attempt.is_unproven
    may_be_empty = bool(task.repairs)  # it has then removed the verifier's tests
    if attempt.problems and not (has_changes or unclean or may_be_empty or (must_check and commit == attempt.commit)):
        end(task, attempt.problems[-1], "it undid its work when it was asked to repair it")
        return
    attempt.commit = commit
    attempt.has_changes = has_changes
    if unclean:
        _continue_or_end(task, "unclean", unclean)
    elif lost:
        if not _remind(task, "lost-work", lost_prompt(lost)):
            _end_for_loss(task, lost)
    elif attempt.left and _remind(task, "unfinished", finish_prompt(attempt.left)):
        attempt.first_answer = None
        attempt.is_finishing = True
        attempt.noticed.append("no-change")
    elif attempt.left and task.repairs:  # nobody could accept that
        end(task, "unfinished", attempt.left)
    elif has_changes and has_check:
        enter(task, "check")
    elif has_changes:
        end(task, "unchecked", "")
    elif remembers and not may_be_empty and _remind(task, "no-change", NO_CHANGE):
        pass
    elif must_check:
        enter(task, "check")
    else:
        end(task, "no-change", "")


def reported(task: Task, tests: str, edited: list[str], unclean: str, *, remembers: bool) -> None:
    """Take the step that follows a verifier's answer. `done` does not count if it has `edited` the program."""
    claims = claims_in(task.answer or "", task.verifies)
    is_complete = {claim.n for claim in claims} == set(task.verifies) and not edited
    task.claims = [claim for claim in claims if claim.gap or not edited]
    task.tests_commit = tests
    if unclean:
        _continue_or_end(task, "unclean", unclean)
    elif not is_complete and remembers and _remind(task, "verdicts", verdicts_prompt(task.verifies, edited)):
        pass
    elif any(claim.gap for claim in task.claims):
        enter(task, "check")
    else:
        end(task, "verified" if task.claims else "edited-source" if edited else "no-verdict", "")


def checked(task: Task, findings: Findings) -> None:
    """Take the step that follows a check."""
    attempt = task.attempt
    is_unrepaired = attempt.problems[-1:] == [findings.outcome] and attempt.findings.commit == findings.commit
    attempt.findings = findings
    if task.is_cancelled:
        conclude(task, "cancelled")
    elif is_unrepaired and _may_stay(attempt, findings.outcome):
        end(task, "left-failing", "")
    elif findings.outcome == "passed" and not attempt.has_changes:
        end(task, "no-change", "")
    elif findings.stale and _remind(task, "stale-files", stale_prompt(findings.stale)):
        pass
    elif findings.misses_change and _remind(task, "tests-miss-change", MISSED_CHANGE):
        attempt.passed = Passed(findings, task.answer, task.output, len(attempt.answers))
    else:
        conclude(task, findings.outcome)


def _may_stay(attempt: Attempt, outcome: str) -> bool:
    """Return whether a later step may be meant to cure a failure. That of set-up only if it has yet to work."""
    return attempt.may_leave_failing and (
        outcome == "check-failed" or (outcome == "setup-error" and attempt.is_unproven)
    )


def _remind(task: Task, subject: str, prompt: str) -> bool:
    """Begin a turn, and return True, unless the model has had that reminder."""
    attempt = task.attempt
    if subject in attempt.noticed or not attempt.has_agent:
        return False
    attempt.noticed.append(subject)
    attempt.first_answer = task.answer
    tell(task, prompt)
    return True


def may_have_late_work(attempt: Attempt) -> bool:
    """Return whether files that appear after the answer would still become part of the result."""
    return _rule(attempt.outcome).state in _WHOLE and "late-work" not in attempt.noticed


def take_late_work(task: Task, *, has_agent: bool) -> None:
    task.attempt.noticed.append("late-work")
    task.attempt.has_agent = has_agent
    task.attempt.outcome = ""
    enter(task, "snapshot")


def conclude(task: Task, outcome: str, detail: str = "") -> None:
    """Apply the outcome of a step, unless a cancellation may have cut the step short."""
    _continue_or_end(task, "cancelled" if task.is_cancelled else outcome, detail)


def _continue_or_end(task: Task, outcome: str, detail: str) -> None:
    """Give the model another turn if that may help, and otherwise end the attempt."""
    attempt = task.attempt
    rule = _rule(outcome)
    has_model = attempt.step != "prepare" and attempt.has_agent
    if rule.is_repairable and has_model and len(attempt.problems) < MAX_REPAIRS:
        attempt.problems.append(outcome)
        tell(task, repair_prompt(outcome, detail or task.output, may_stay=_may_stay(attempt, outcome)))
    elif rule.is_continued and attempt.was_refused and attempt.continuations < MAX_CONTINUATIONS:
        attempt.continuations += 1
        tell(task, CONTINUE)
    else:
        end(task, outcome, detail)


def end(task: Task, outcome: str, detail: str) -> None:
    task.attempt.outcome = outcome
    task.attempt.detail = detail
    task.attempt.prompt = ""
    enter(task, "end")


def revise(task: Task, last_commit: str, *, lacked_space: bool) -> None:
    """Correct an outcome once the agent has ended. `last_commit` has the files that it left."""
    attempt = task.attempt
    rule = _rule(attempt.outcome)
    if lacked_space and "disk-full" not in rule.despite:
        attempt.outcome = "disk-full"
    elif rule.state in _WHOLE and last_commit != attempt.commit:
        attempt.outcome = "unclean"
        attempt.detail = "it kept changing files after its answer"
    if (passed := attempt.passed) and attempt.outcome != "passed":
        attempt.findings, attempt.commit = passed.findings, passed.findings.commit
        task.answer, task.output = passed.answer, passed.output
        del attempt.answers[passed.turns :]
        attempt.detail = f"the request for a better test ended with `{attempt.outcome}`, so the earlier work stands"
        attempt.outcome = "passed"
    attempt.passed = None


def close(task: Task, max_attempts: int, now: int, *, has_other_profile: bool, team: Collection[str] = ()) -> None:
    """Give the task its next state, once its agent has ended and its work is saved. `team` has the run's profiles."""
    attempt = task.attempt
    rule = _rule(attempt.outcome)
    if rule.is_bounded and not (attempt.outcome == "agent-start" and has_other_profile):
        task.excused += 1
        rule = _Rule("failed") if task.excused > MAX_EXCUSED else rule
    task.left = _left_after(task)
    if rule.is_empty and task.earlier_failure:
        rule = _Rule("failed", reason=task.earlier_failure)
    attempt.ended_at = now
    attempt.opening = ""
    task.is_left_failing = attempt.outcome == "left-failing"
    attempt.is_counted = rule.state != "queued"
    task.state = rule.state
    if attempt.is_counted:
        has_failed = rule.state in ("failed", "check-failed") and not (task.is_left_failing or task.settles)
        task.last_failure = failure_of(task) if has_failed else ""
    others = {*team} - {*task.failures, attempt.profile}
    may_go_on = len(task.failures) + 1 < max_attempts and not task.settles
    attempt.is_taken_over = may_go_on and _has_failed_check(attempt) and bool(others) and not task.verifies
    if rule.is_retried or attempt.is_taken_over:
        task.failures.append(attempt.profile)
        task.state = "queued" if may_go_on else task.state
    if attempt.is_taken_over:
        task.own_start = task.start if task.own_start is None else task.own_start
        task.start = attempt.commit
        task.earlier_failure = "check-failed"
    if rule.state == "cancelled" or task.state == "queued":  # the operator may have changed their mind meanwhile
        task.state = "cancelled" if task.is_cancelled else "queued"
    if task.state != "queued":
        end_takeover(task)
    task.reason = (rule.reason or attempt.outcome) if task.state == "failed" else ""
    if not attempt.is_counted:  # a long outage must not fill the record
        same = (attempt.agent, attempt.outcome)
        earlier = (each for each in task.history[:-1] if each.answers or (each.agent, each.outcome) != same)
        task.history = [*earlier, attempt]


def _left_after(task: Task) -> str:
    """Return a task's admissions at the end of an attempt. They are withdrawn only together with a new result."""
    attempt = task.attempt
    if not replaces_result(task):
        return all_admissions(task.left, attempt.left)

    has_done_nothing = _rule(attempt.outcome).is_empty or attempt.commit == task.footing.start
    if has_done_nothing:  # then all of it is left to a person
        return all_admissions(attempt.left, *(marked(answer, NEEDS_PERSON) for answer in attempt.answers))
    return attempt.left


def _has_failed_check(attempt: Attempt) -> bool:
    """The prompt asks a step that cannot make the check pass to report a failure."""
    has_given_up = attempt.outcome == "worker-failed" and attempt.problems[-1:] == ["check-failed"]
    return attempt.outcome == "check-failed" or has_given_up


def end_takeover(task: Task) -> None:
    if task.own_start is not None:
        task.start, task.own_start = task.own_start, None


def requeue(task: Task) -> None:
    """Give a finished task all its attempts again."""
    end_takeover(task)
    task.state = "queued"
    task.reason = ""
    task.failures = []
    task.earlier_failure = ""
    task.excused = 0
    task.is_cancelled = False
    task.is_erased = False
    task.is_left_failing = False
    task.dropped_by = ""
    task.combined = None
