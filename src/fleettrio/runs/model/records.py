"""What a run stores. The field names are keys in its database, so add fields with defaults and rename none."""

import time
from typing import Literal

import msgspec

from fleettrio.errors import FAILED, FleetTrioError
from fleettrio.schema.runs import AttemptView, Changes, Combined, ExtraOptions, RunAgent, RunOptions, Usage, Window
from fleettrio.states import ERASED_TEXT

UNFINISHED = ("waiting", "queued", "working", "checking")
"""A task that is `waiting` for its predecessors is shown as `queued`."""
UNSTARTED = ("waiting", "queued", "blocked")
"""The states that follow from those of a task's predecessors."""
SUCCEEDED = ("passed", "unchecked")
Step = Literal["prepare", "work", "snapshot", "check", "end"]


class RunError(FleetTrioError):
    """A run cannot be started, read or changed."""

    def __init__(self, reason: str, message: str, hint: str = "", exit_code: int = FAILED) -> None:
        super().__init__(message, hint=hint)
        self.reason = reason
        self.exit_code = exit_code


def now_ms() -> int:
    return time.time_ns() // 1_000_000


class Findings(msgspec.Struct, kw_only=True):
    """What the runner has found out about a commit."""

    commit: str = ""
    outcome: str = ""
    """That of its check, or empty if it has not been checked."""
    is_flaky: bool = False
    tests: list[str] = []
    check: list[str] = []
    lines: str = ""
    weakens: bool = False
    is_unrestorable: bool = False
    doubted: list[str] = []
    digest: str = ""
    """The last seven are as in `audit.weakening.Audit`."""
    found: str = ""
    """The commit with the tests against which it was judged."""
    covers: list[int] = []
    """The held tasks whose earlier tests those include, because it is their follow-up."""
    original_check: str | None = None
    fails_combined: bool = False
    """Whether the combined work fails the check with those tests."""
    stale: list[str] = []
    misses_change: bool = False
    """Whether the check also passes with its new tests, but without its other changes."""
    withdrawn: list[str] = []
    """The verifier's tests that a repair has removed or changed, and that would still fail."""


class Claim(msgspec.Struct):
    """A verifier's line about task `n`."""

    n: int
    gap: str
    """What follows `gap:`. Empty for `done`."""
    test: str = ""
    is_shown: bool = False
    """Whether the runner has seen that test fail."""
    is_beside: bool = False
    """Whether that test shares a file with one that was seen to fail."""
    patch: str = ""
    """The files that have it."""

    @property
    def line(self) -> str:
        return f"Task {self.n}: " + (f"gap: {self.gap}" if self.gap else "done")


class Passed(msgspec.Struct):
    """The result to which an attempt returns if a further request spoils it."""

    findings: Findings
    answer: str | None
    output: str
    turns: int


class Attempt(AttemptView, kw_only=True):
    """An attempt, with all that a new runner needs to continue it."""

    profile: str = ""
    step: Step = "prepare"
    boot: str = ""
    """Identifies the boot in which its agent started. Empty before that."""
    prompt: str = ""
    """The message of the current turn, which a repeated send must not change."""
    worked_s: float = 0.0
    continuations: int = 0
    was_refused: bool = False
    """Whether a request was denied, or a question declined, in the current turn."""
    commit: str = ""
    """The snapshot of the last answer."""
    findings: Findings = msgspec.field(default_factory=Findings)
    """Of the last commit that was checked. The task takes them over at the end."""
    noticed: list[str] = msgspec.field(default_factory=list)
    """The subjects that have had their one reminder or further step, such as `no-change` or `late-work`."""
    passed: Passed | None = None
    left: str = ""
    """What its answers have marked as not done."""
    is_finishing: bool = False
    """Whether the current turn is the request to do that."""
    first_answer: str | None = None
    """The answer before a reminder, which stands unless the model then changes something."""
    processes: list[str] | None = None
    """Those of its agent before the first prompt."""
    settings: dict[str, str] = msgspec.field(default_factory=dict)
    """The digests of its client's settings at that time, by file."""
    has_agent: bool = True
    """False once the agent has been ended, so that nobody can repair a failure."""
    free_bytes: int = 0
    """The disk space that its agent started with."""
    opening: str = ""
    """The first message, if its agent needs that with every turn."""
    has_changes: bool = True
    is_unproven: bool = False
    """Whether its start is not known to pass, so that even an answer without changes is checked."""
    may_leave_failing: bool = False
    """Whether later steps could make a failing check pass."""
    journal_read: int = 0
    """How many bytes of its agent's journal have been stored."""
    answers: list[str] = msgspec.field(default_factory=list)
    """One for each turn that was answered."""
    follow_up_count: int = 0
    """The number of follow-ups that the task had when the attempt began."""


class Result(msgspec.Struct, kw_only=True):
    """The part of a task that a settlement replaces. `schema.runs.RunTask` describes the fields that it shares."""

    state: str = "queued"
    reason: str = ""
    start: str = ""
    """The commit that a follow-up continues from."""
    merge: str = ""
    """The merge of other tasks that it builds on."""
    contains: dict[int, str] = {}
    """The commits of all other tasks whose work it has."""
    unresolved: str = ""
    """The last merge as its agent found it, with any conflict markers."""
    resolved: list[str] = []
    """The files that had a conflict in any of its merges."""
    is_join: bool = False
    """Whether that merge was one of its predecessors, and so is not its own work."""
    commit: str = ""
    origin: str = ""
    """What `commit` is compared with."""
    changes: Changes = msgspec.field(default_factory=Changes)
    files: list[str] = []
    tests_changed: list[str] = []
    findings: Findings = msgspec.field(default_factory=Findings)
    large_files: dict[str, int] = {}
    answer: str | None = None
    left: str = ""
    """What its agent has marked as not done."""
    output: str = ""
    combined: str | None = None
    is_settled: bool = False


class Earlier(Result, kw_only=True):
    """A task's result before other tasks were merged into it."""

    follow_up_count: int = 0


class Task(Result, kw_only=True):
    """A task. `schema.runs.RunTask` describes the fields that it shares."""

    n: int
    key: str
    title: str
    text: str
    after: list[int] = []
    blocked_by: list[int] = []
    continues: int = 0
    """The step whose follow-up it is. The file does not have such a task."""
    restores: bool = False
    """Whether that step was known to be undone when this follow-up was asked for."""
    sent: str = ""
    """The operator's commit, if it is an *update*: a task that is finished from the start, and is combined last."""
    is_left_failing: bool = False
    """Whether it is `check-failed` by its agent's decision, so that a successor can start."""
    is_cancelled: bool = False
    """Asks the runner to end the current attempt."""
    is_erased: bool = False
    """Keeps its texts out of the database, including those that an attempt has yet to store."""
    dropped_by: Literal["", "file", "review"] = ""
    history: list[Attempt] = []
    failures: list[str] = []
    """The profile of each attempt that has failed since the operator last queued the task."""
    last_failure: str = ""
    """Tells the model why the last of those has failed."""
    own_start: str | None = None
    """Its `start`, while that is replaced by the failing work that another agent takes over."""
    excused: int = 0
    """The number of attempts since then that did not count, although the task may have been their cause."""
    turns: int = 0
    """Numbers the idempotency keys."""
    messages: list[str] = []
    """The ids of the messages that were sent for it."""
    follow_ups: dict[str, str] = {}
    """By idempotency key."""
    earlier_answer: str = ""
    earlier_failure: str = ""
    """The reason for which it had failed before a follow-up, and still fails unless that changes something."""
    earlier_problem: str = ""
    """Tells the model what was wrong before a follow-up or a settlement."""
    needs_merge: str = ""
    """Why it was left out, until the merge for its follow-up has been made."""
    is_settling: bool = False
    settled_for: list[str] = []
    """The values of `combined` for which it has had a settlement."""
    settlement: str = ""
    """The answer of the last one."""
    earlier: list[Earlier] = []
    """Oldest first."""
    conflicts: list[str] = []
    conflicts_with: list[int] = []
    kept: dict[str, str] = {}
    """The commits of other work, by label."""
    denied: list[str] = []
    questions: list[str] = []
    changed_settings: list[str] = []
    needs_person: str = ""
    undone_by: int = 0
    accepted: list[str] = []
    """Keys of `model.decisions`."""
    taken_over: list[str] = []
    """The kinds of its matters that a later task, which is its follow-up, now answers for."""
    usage: Usage | None = None
    verifier: int = 0
    """The number of its verification."""
    verified: str | None = None
    """Its verification's verdict, which `decisions.shown_verdict` hides after a follow-up."""
    is_gap_closed: bool = False
    """Whether the combined work passes the tests of its `gap` since a follow-up."""
    gets_tests_of: int = 0
    """The verification whose failing tests its follow-up starts with."""
    verifies: list[int] = []
    """Its tasks, if it is a *verification* (`model.verification`). Those are numbered beyond `MAX_TASKS`."""
    is_verifying: bool = False
    """Whether the verifier's part has yet to be concluded."""
    verified_commit: str = ""
    tests_commit: str = ""
    """The combined work that the verifier got, and its child with the verifier's tests."""
    claims: list[Claim] = []
    verified_by: str = ""
    unverified: str = ""
    """Why the verifier's part has ended without claims."""
    repairs: list[int] = []
    """The tasks whose gaps a test has shown."""
    costs: dict[str, int] = {}
    """The profiles that may do it, of which the lowest is preferred. Empty means all that do not only verify."""

    def __post_init__(self) -> None:
        if self.answer and self.history and not any(each.answers for each in self.history):  # as stored by 0.5.0
            self.attempt.answers = [self.answer]
            self.attempt.follow_up_count = max(0, len(self.follow_ups) - (self.state in UNSTARTED))

    @property
    def attempt(self) -> Attempt:
        return self.history[-1]

    def measured_from(self, base: str) -> str:
        """Return the `origin` of the current attempt's work."""
        return self.unresolved if self.is_join else self.merge or base

    def keep(self, label: str, commit: str) -> None:
        if commit and commit not in self.kept.values():
            self.kept[f"{label}-{commit[:8]}"] = commit

    def result(self) -> Earlier:
        return msgspec.convert(msgspec.to_builtins(self) | {"follow_up_count": len(self.follow_ups)}, Earlier)

    def restore(self, label: str) -> None:
        """Return to the last earlier result, and keep the present commit under `label`."""
        earlier = self.earlier.pop()
        self.keep(label, self.commit)
        self.kept = {name: commit for name, commit in self.kept.items() if commit != earlier.commit}
        for name in Result.__struct_fields__:
            setattr(self, name, getattr(earlier, name))

    def redact(self) -> None:
        """Remove all that the operator, the agents and the checks have written."""
        self.title = ERASED_TEXT
        self.text = ERASED_TEXT
        self.follow_ups = dict.fromkeys(self.follow_ups, ERASED_TEXT)
        self.earlier_answer = ""
        self.earlier_problem = ""
        self.last_failure = ""
        self.settlement = ""
        self.needs_person = self.needs_person and ERASED_TEXT
        self.denied = [ERASED_TEXT] * len(self.denied)
        self.questions = [ERASED_TEXT] * len(self.questions)
        self.claims = [Claim(each.n, each.gap and ERASED_TEXT, each.test, each.is_shown) for each in self.claims]
        for result in (self, *self.earlier):
            result.answer = result.answer and ERASED_TEXT
            result.left = result.left and ERASED_TEXT
            result.output = ""
            result.findings.lines = ""
        for attempt in self.history:
            attempt.findings.lines = ""
            attempt.first_answer = None
            attempt.passed = None
            attempt.left = attempt.left and ERASED_TEXT
            attempt.answers = []
            attempt.prompt = ""
            attempt.opening = ""
            attempt.detail = ""


class Run(msgspec.Struct, kw_only=True):
    """A run, without its tasks. `schema.runs.RunSummary` describes the fields that it shares."""

    id: str
    name: str
    stem: str
    """The name that was asked for, without the number that made it unique."""
    project: str
    project_name: str
    base: str
    operator_host: str
    options: RunOptions
    agents: list[RunAgent]
    check_profile: str
    """The profile in which the base and the combined branch are checked: one with a sandbox, if any has one."""
    stateless: list[str] = []
    """The profiles whose agents remember no earlier turn."""
    builtin: list[str] = []
    headless: list[str] = []
    """The built-in profiles, and those of them that work without a terminal. A run from 0.5.0 names none."""
    verifiers: list[str] = []
    """The profiles that may verify its work. A run from 0.6.0 names none."""
    quota: list[Window] = []
    folder: str = ""
    extra: ExtraOptions = msgspec.field(default_factory=ExtraOptions)
    source: str = ""
    """As in `RunRequest`. Empty if the run came from 0.5.0."""
    plan: str = ""
    list_keys: list[str] = []
    cwd: str = ""
    """The last three are as in `RunRequest`."""
    has_default_agents: bool = False
    created_at: int = msgspec.field(default_factory=now_ms)
    since: int = msgspec.field(default_factory=now_ms)
    fetched_at: int = 0
    closed: list[int] = []
    closed_revision: int = -1
    """The last two are from the last `run.merged`."""
    updates: list[int] = []
    """The numbers of the tasks that are updates."""
    state: str = "starting"
    reason: str = ""
    detail: str = ""
    is_abandoned: bool = False
    """Whether it was stopped or replaced before it started. It is hidden, and removed once its agents have ended."""
    revision: int = 0
    """Counts the changes to its results."""
    combined: Combined = msgspec.field(default_factory=Combined)
    combined_revision: int = -1
    combined_output: str = ""
    undecided: dict[int, str] | None = None
    """The open decisions about `combined`. None before the first combining, and if 0.6.0 did that."""
    shell: str = "/bin/sh"
    has_pipefail: bool = False
    check_can_fail: bool | None = None
    warnings: list[str] = []
    base_modified: list[str] | None = None
    """The tracked files that the commands change on the base. None if the run came from 0.5.0."""
    base_bytes: int = 0
    """The disk space that the commands needed on the base."""
    base_lacks_setup: bool = False
    """Whether set-up fails on the base, as before a plan has created the project."""
    format: str = ""
    in_order: bool = False
    """The last two are as in `RunRequest`."""
    reader: int = 0
    """The version of the rules that gave its tasks their keys. It is 0 if the run came from 0.6.0 or earlier."""
    done_before: list[str] = []
    dropped_before: list[str] = []
    left_before: dict[str, str] = {}
    """The last three are as in `EarlierWork`."""
    is_stopped: bool = False
    """Whether the operator's last command was a stop, after which no settlement starts."""

    @property
    def is_over(self) -> bool:
        return self.state in ("finished", "refused")

    @property
    def is_disposable(self) -> bool:
        """Whether it has no work that exists only here."""
        return self.state == "refused" or (self.is_over and self.fetched_at > 0)

    @property
    def closed_tasks(self) -> set[int]:
        """The tasks that the operator is known to have merged, or to have finished in a later run."""
        return set(self.closed) if self.closed_revision == self.revision else set()

    @property
    def team(self) -> list[str]:
        """The profile of each agent that works on tasks."""
        return [agent.profile for agent in self.agents if not agent.only_verifies]

    @property
    def runner_name(self) -> str:
        return f"run-{self.id[:8]}"

    def shell_argv(self, *, pipefail: bool) -> tuple[str, ...]:
        """Return the command that runs a line. Under ssh, bash would otherwise read `.bashrc`."""
        options = ["--norc"] if self.shell == "bash" else []
        if pipefail:
            options += ["-o", "pipefail"]
        return (self.shell, *options, "-c")

    def enter(self, state: str, reason: str = "", detail: str = "") -> None:
        if state != self.state:
            self.since = now_ms()
        self.state = state
        self.reason = reason
        self.detail = detail
