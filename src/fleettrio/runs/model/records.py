"""What a run stores. The field names are keys in its database, so add fields with defaults and rename none."""

import time
from typing import Literal

import msgspec

from fleettrio.errors import FAILED, FleetTrioError
from fleettrio.runs.model.patches import Form, Patch, Span, WrongLine
from fleettrio.schema.runs import (
    MAX_TASKS,
    AttemptView,
    Changes,
    Combined,
    ExtraOptions,
    RunAgent,
    RunOptions,
    Usage,
    Window,
)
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
    doubted: list[str] = []
    digest: str = ""
    """The last five are as in `audit.weakening.Audit`."""
    original_check: str | None = None
    stale: list[str] = []
    misses_change: bool = False
    """Whether the check also passes with its new tests, but without its other changes."""


class Edit(msgspec.Struct):
    """A change to a file of tests or of the check, without its context."""

    path: str
    marks: list[str]
    """A digest of each removed or added line."""


class Hold(msgspec.Struct):
    """Lines of the combined work that the commit of task `n` has changed, and that a person must see."""

    n: int
    key: str
    lines: str
    """As a patch."""
    edits: list[Edit] = []
    is_tried: bool = True
    """False if no trial can restore those lines alone."""


class Evidence(msgspec.Struct, kw_only=True):
    """What the runner has found out about the series that ends in `tip`."""

    tip: str = ""
    commits: dict[int, str] = {}
    """That of each task in the series."""
    needed_edits: list[Hold] = []
    """The unaccepted edits of tests without which the tip fails the check."""
    accepted_edits: list[int] = []
    """The tasks whose accepted edits the tip has."""
    wrong_lines: list[Hold] = []
    """The added lines of the user or of a settled task that the tip lacks, and the removed ones that it has."""
    undone: dict[int, int] = {}
    """For each task whose work the tip lacks, the task that has removed it. The user is 0."""
    admissions: dict[int, str] = {}
    """What the settlements in the series have left undone."""
    closed_gaps: list[tuple[int, int]] = []
    """The verification and the task of each gap whose tests the tip passes."""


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


class Footing(msgspec.Struct, kw_only=True):
    """What the work on a task's present request stands on."""

    origin: str = ""
    """The commit without any of the task's work."""
    start: str = ""
    """That of the new patch."""
    kept: int = 0
    """How many of the task's patches stay before the new one."""
    onto: str = ""
    """The user's commit below it."""
    basis: str = ""
    """As `Graph.basis` was at that time."""
    carried: Span | None = None
    """The task's earlier work, if that conflicts with `origin`."""
    unresolved: str = ""
    """The files as the agent then found them."""
    is_late: bool = False
    """Whether it has the work of all other tasks, and therefore comes after them."""


class Settling(msgspec.Struct, kw_only=True):
    """A patch of task `n` that an agent is fitting to the work before it."""

    n: int
    reason: str
    """`conflict`, `breaks-check`, or `locks` for the lock files that must be regenerated."""
    of: Span
    """The task's own work."""
    taken: Span
    """The form of it that the agent gets."""
    origin: str
    """The work before it."""
    onto: str
    before: list[int]
    """The tasks in `origin`."""
    stale_locks: list[str] = []
    given: str = ""
    """The files as the agent found them, with any conflict markers."""
    conflicts: list[str] = []
    answer: str = ""
    known_left: str = ""
    """The task's own admissions, which the agent may merely repeat."""
    left: str = ""
    is_finishing: bool = False
    """The last two are as in `Attempt`."""
    regenerates: list[Span] = []
    lost: list[WrongLine] = []
    """The last two are as in `Form`."""


class Attempt(AttemptView, kw_only=True):
    """An attempt, with all that a new runner needs to continue it."""

    profile: str = ""
    step: Step = "prepare"
    boot: str = ""
    """Identifies the boot in which its agent started. Empty before that."""
    held_boot: str = ""
    """Its `boot`, while the agent waits for new files."""
    settling: Settling | None = None
    """The subject of the current turn, unless that is the task itself."""
    settled: list[int] = msgspec.field(default_factory=list)
    """The task of each patch that it has settled."""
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
    """What the answers have admitted to be not done, and have not withdrawn."""
    is_finishing: bool = False
    """Whether the prompt of the current turn shows that, so that its answer can withdraw it."""
    first_answer: str | None = None
    """The answer before a reminder, which stands unless the model then changes something."""
    processes: list[str] | None = None
    """Those of its agent before the first prompt."""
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


class Task(msgspec.Struct, kw_only=True):
    """A task. `schema.runs.RunTask` describes the fields that it shares.

    Those that are numbered beyond `MAX_TASKS` are the run's own: verifications, which may become repairs, and
    settlements. No list shows them.
    """

    n: int
    key: str
    title: str
    text: str
    state: str = "queued"
    reason: str = ""

    commit: str = ""
    origin: str = ""
    """What `commit` is compared with."""
    patches: list[Patch] = []
    """One for each request that it has answered."""
    forms: list[Form] = []
    """Its settlements, oldest first."""
    place: int = 0
    """Orders the tasks that come after the plan's own."""
    basis: str = ""
    """That of the footing of `commit`."""
    changes: Changes = msgspec.field(default_factory=Changes)
    files: list[str] = []
    tests_changed: list[str] = []
    findings: Findings = msgspec.field(default_factory=Findings)
    large_files: dict[str, int] = {}
    answer: str | None = None
    left: str = ""
    """What its agents have admitted to be not done."""
    output: str = ""
    combined: str | None = None
    is_settled: bool = False
    resolved: list[str] = []
    resolution: Span | None = None
    """What an agent has last changed in a merge of it."""

    start: str = ""
    """The commit that a follow-up continues from."""
    footing: Footing = msgspec.field(default_factory=Footing)
    fallback: str = ""
    """The state to which it returns if its follow-up fails."""
    after: list[int] = []
    blocked_by: list[int] = []
    continues: int = 0
    """The step whose follow-up it is. The file does not have such a task."""
    answers_for: list[str] = []
    """The keys of that step's open decisions that its prompt has shown."""
    is_update: bool = False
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
    needs_merge: bool = False
    """Whether its follow-up starts from its work merged with that of all other tasks."""
    settled_for: list[str] = []
    """The values of `combined` for which a settlement has failed."""
    settlements: int = 0
    """How many have succeeded since the operator's last command."""
    settlement: str = ""
    """The answer of the last one."""
    conflicts: list[str] = []
    conflicts_with: list[int] = []
    kept: dict[str, str] = {}
    """The commits of other work, by label."""
    denied: list[str] = []
    questions: list[str] = []
    changed_settings: list[str] = []
    needs_person: str = ""
    accepted: list[str] = []
    """Keys of `model.judge`."""
    accepted_edits: list[Edit] = []
    waived: str = ""
    """The form in which an earlier release has finished it without a verdict."""
    usage: Usage | None = None

    settles: list[int] = []
    """Its tasks, if it is a *settlement*, until that has been concluded."""
    settles_for: str = ""
    """Why they were left out."""
    without: list[int] = []
    """The other tasks that break the check."""

    verifies: list[int] = []
    """Its tasks, if it is a *verification* (`model.verification`)."""
    subjects: dict[int, str] = {}
    """The form in which it has got each of them."""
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

    @property
    def attempt(self) -> Attempt:
        return self.history[-1]

    @property
    def is_listed(self) -> bool:
        return self.n <= MAX_TASKS and not (self.is_update and self.dropped_by == "file")

    def keep(self, label: str, commit: str) -> None:
        if commit and commit not in self.kept.values():
            self.kept[f"{label}-{commit[:8]}"] = commit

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
        self.answer = self.answer and ERASED_TEXT
        self.left = self.left and ERASED_TEXT
        self.output = ""
        self.findings.lines = ""
        for form in self.forms:
            form.left = form.left and ERASED_TEXT
        for attempt in self.history:
            attempt.findings.lines = ""
            if attempt.settling:
                attempt.settling.answer = ""
                attempt.settling.known_left = ""
                attempt.settling.left = attempt.settling.left and ERASED_TEXT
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
    branch: str = ""
    heads: list[str] = []
    """The user's commit of each update."""
    rewrites: int = 0
    """The number of updates that have lacked the commit before them."""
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
    shell: str = "/bin/sh"
    has_pipefail: bool = False
    closed_folders: list[str] = []
    landlock_abi: int = 8
    """The last two are as in `Permit`. The defaults give a run from 0.7.0 the boundary with which its base passed."""
    has_own_tmp: bool | None = None
    """Whether the base passes with a `/tmp` of its own. None until a check has failed with one."""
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
    """The `READER` that gave it its tasks."""
    done_before: list[str] = []
    dropped_before: list[str] = []
    left_before: dict[str, str] = {}
    """The last three are as in `EarlierWork`."""
    is_stopped: bool = False
    """Whether the operator's last command was a stop, after which no settlement starts."""

    @property
    def head(self) -> str:
        """The user's commit on which the series stands."""
        return self.heads[-1] if self.heads else self.base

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
