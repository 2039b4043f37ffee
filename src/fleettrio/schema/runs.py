"""Start, review and change runs. Each method runs on the host that it names.

Another host requires the `manage` grant. It must also have the same release, except for `run.list`, `run.stop` and a
`run.show` without tasks. The methods are for the operator, but an agent may use `run.list`, `run.show`, `run.task` and
`run.diff` for the project that its working directory is in. Every call is safe to repeat. Long texts in results are
cut, with a mark.
"""

from typing import Annotated, Any, Literal

import msgspec
from msgspec import Meta

from fleettrio.schema.base import Commit, Done, Line, Methods, Path
from fleettrio.schema.files import PIECE_BYTES, Downloaded
from fleettrio.schema.projects import UploadProject
from fleettrio.schema.spawns import Orphan

__all__ = (
    "MAX_ALLOWED",
    "MAX_REQUEST_BYTES",
    "MAX_TASKS",
    "MAX_TEXT",
    "Addition",
    "AttemptView",
    "ChangeTask",
    "Changes",
    "Combined",
    "DownloadRun",
    "EarlierWork",
    "ExtraOptions",
    "GapFile",
    "GapTests",
    "GitRules",
    "ListRuns",
    "MergedRun",
    "NewTask",
    "OneRun",
    "OneTask",
    "PackRun",
    "PackedRun",
    "Part",
    "PrepareRun",
    "PreparedRun",
    "PruneRun",
    "RunAgent",
    "RunOptions",
    "RunProfile",
    "RunRequest",
    "RunResults",
    "RunSummary",
    "RunTask",
    "RunTransfer",
    "RunView",
    "Runs",
    "ShowRun",
    "StartedRun",
    "TaskDetail",
    "TaskDiff",
    "UpdateRun",
    "Usage",
    "Verification",
    "Window",
)

MAX_TASKS = 1_000
MAX_TEXT = 32_000
"""The characters of one task, with its context."""
MAX_REQUEST_BYTES = 32 * 2**20
MAX_ALLOWED = 64
_Text = Annotated[str, Meta(min_length=1, max_length=MAX_TEXT)]
_Limit = Annotated[float, Meta(gt=0)]
_Place = Annotated[str, Meta(max_length=1_000, pattern=r"^[/~][^\x00]*\Z")]
_Places = Annotated[list[_Place], Meta(max_length=MAX_ALLOWED)]
_Profiles = Annotated[list[Line], Meta(max_length=64)]


class PrepareRun(msgspec.Struct, forbid_unknown_fields=True):
    """Check that a host would accept a run, before anything is sent."""

    host: Line = ""
    profiles: _Profiles = []
    """One entry for each agent. By default, the host chooses from its installed clients."""
    verifier: Line = ""
    """A profile that gets an agent of its own, unless it has one."""


class RunProfile(msgspec.Struct):
    """The profile of one agent."""

    name: str
    is_builtin: bool
    has_sandbox: bool
    is_stateless: bool = False
    """Whether its command runs once for each message."""
    is_headless: bool = False
    """Whether its client can work without a terminal."""
    only_verifies: bool = False


class PreparedRun(msgspec.Struct):
    """The agents that the run would have, and the transfer for `run.upload`."""

    host: str
    profiles: list[RunProfile]
    transfer: str
    piece: int
    """The size of the largest piece."""
    survives_reboot: bool
    """Whether the host's daemon starts by itself."""
    logout_fix: str = ""
    """The command that the host needs, if a logout there would stop its daemon."""
    limit: int = 0
    """The size of the largest git pack."""


class NewTask(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True):
    """One item of a task file."""

    title: Line
    text: _Text
    key: Line
    """Identifies the item in later versions of the file."""
    after: Annotated[list[Line], Meta(max_length=MAX_TASKS)] = []
    """The keys of the items that it builds on. Each is that of an earlier task or of a ticked item."""


class RunOptions(msgspec.Struct, forbid_unknown_fields=True, kw_only=True):
    """The options of `fleettrio run`."""

    setup: Path = ""
    check: Path = ""
    base_check: bool = True
    skip_permissions: bool = False
    idle_timeout_s: _Limit = 1_800.0
    task_timeout_s: _Limit = 14_400.0
    attempts: Annotated[int, Meta(ge=1, le=10)] = 2


class ExtraOptions(msgspec.Struct, kw_only=True):
    """The other options of `fleettrio run`. New ones belong here, because clients refuse new fields in `RunOptions`."""

    teardown: Path = ""
    warm: bool = False
    parallel_checks: Annotated[int, Meta(ge=1, le=64)] = 1
    settle: bool = True
    terminal: bool = False
    allow: Annotated[list[Line], Meta(max_length=MAX_ALLOWED)] = []
    models: dict[Line, Annotated[str, Meta(max_length=200, pattern=r"^[^\s\x00-][^\s\x00]*\Z")]] = {}
    """By profile."""
    reserve: Annotated[int, Meta(ge=0, le=99)] = 0
    overage: bool = False
    read: _Places = []
    write: _Places = []
    """The last two have paths on the host that start with `/` or `~`."""
    verify: bool = True
    verifier: Line = ""
    """The profile that verifies. By default, any of the run's built-in ones does."""


class GitRules(msgspec.Struct, forbid_unknown_fields=True, kw_only=True):
    """What the caller's git applies to the project, beyond the files in its commits."""

    ignore: bytes = b""
    attributes: bytes = b""
    settings: dict[Line, Line] = {}


class GapFile(msgspec.Struct, forbid_unknown_fields=True):
    """A file of a verifier's tests."""

    path: bytes
    is_executable: bool
    contents: bytes


class GapTests(msgspec.Struct, forbid_unknown_fields=True):
    """The failing tests with which a verifier has shown the gaps of a task."""

    lines: list[str]
    """What follows `gap:` in each of its lines."""
    files: list[GapFile] = []
    """Empty if they are too large to carry to another run."""


class EarlierWork(msgspec.Struct, forbid_unknown_fields=True, kw_only=True):
    """What the earlier runs of a task file mean for its items."""

    runs: list[Line] = []
    """Their ids."""
    done: list[Line] = []
    """The keys of the items to omit."""
    dropped: list[Line] = []
    """Those among them that were dropped."""
    left: dict[Line, str] = {}
    """By key, what to add to an item's text: the rest of its work, its follow-ups, or why it has failed."""
    gaps: dict[Line, list[GapTests]] = {}
    """By key, the gaps that are still open."""


class RunRequest(msgspec.Struct, forbid_unknown_fields=True, kw_only=True, omit_defaults=True):
    """What `run.upload` carries, as MessagePack."""

    name: Annotated[str, Meta(max_length=60, pattern=r"^\w[\w-]*\Z")]
    project: Commit
    project_name: Line
    base: Commit
    """A commit that `project.import` has put on the host."""
    branch: Line = ""
    """The caller's branch, for which the work is meant. Empty for a detached `HEAD`."""
    tasks: Annotated[list[NewTask], Meta(max_length=MAX_TASKS)]
    options: RunOptions
    omitted: list[Line] = []
    """The fields of `options` that were not given, and that an update leaves as they are."""
    profiles: _Profiles = []
    ticked: list[Line] = []
    """The keys of ticked items, which are neither added nor dropped."""
    cwd: Path = ""
    """As for `project.offer`."""
    folder: Path = ""
    """Where agents and commands work, relative to the top of a checkout."""
    refs: dict[str, Commit] = {}
    """The default branch and the tags, by their full names. Annotated tags are given by their commits."""
    annotated: list[str] = []
    """Those of `refs` that are annotated tags."""
    files: dict[str, tuple[int, bytes]] = {}
    """The mode and contents of each ignored file that every checkout gets."""
    user: Line = ""
    email: Line = ""
    taken: list[str] = []
    """Names that a new run must avoid, because the caller has branches or runs with them."""
    new: bool = False
    uncommitted: list[str] = []
    """The caller's files with work that `base` lacks. With any, the request can only update a run."""
    rerun_failed: bool = False
    extra: dict[str, Any] = {}
    """The fields of `ExtraOptions` that were given. An update leaves the others as they are."""
    source: Line = ""
    """Identifies the caller's clone and task file. It is `CLONE/FILE`, and only that list can update the run."""
    plan: Path = ""
    """The task file's path from the top of a checkout, if `base` has the file. No task can change it."""
    rules: GitRules | None = None
    format: Line = ""
    """How the file was read: `list`, `document`, `sections`, `steps`, `taskmaster`, `beads` or `ralph`."""
    in_order: bool = False
    """Whether `--in-order` has chained the tasks."""
    list_name: Line = ""
    """The name of the run if the file were read as a list. Empty if the caller has chosen the name."""
    list_keys: list[Line] = []
    """The keys of its open items in that reading, if the file is a plan."""
    earlier: EarlierWork = msgspec.field(default_factory=EarlierWork)


class RunTransfer(msgspec.Struct, forbid_unknown_fields=True):
    """Complete a transfer.

    - `run.start`: Start the run that `run.upload` has described, or update the one with its name.
    - `run.fetched`: Report that refs lead to all commits of a `run.pack`. The result names files that stay behind.
    """

    host: Line
    transfer: Line


class StartedRun(msgspec.Struct, kw_only=True):
    """A stored run. It may need its operator until its `state` is no longer `starting`."""

    id: str
    name: str
    is_new: bool
    added: list[int] = []
    dropped: list[int] = []
    repeated: list[int] = []
    cancelled: list[int] = []
    """The listed tasks that stay cancelled. The last four are numbers of tasks."""
    exposed: str = ""
    """The host's state folder, if the boundary cannot hide it."""
    left_open: list[str] = []
    """What the boundary does not guard on this host: `home`, `truncation`, `signals` or `sockets`."""


class ListRuns(msgspec.Struct, forbid_unknown_fields=True):
    """List a host's runs."""

    host: Line = ""
    project: Line = ""
    """Only those with this root commit."""


class Combined(msgspec.Struct):
    """The caller's commit, and then one commit for each task that succeeded. All fields are null if there is none."""

    branch: str | None = None
    """Empty while one of its tasks is held."""
    commit: str | None = None
    check: str | None = None
    """`passed` or `failed`; null without a check."""
    proposed: str | None = None
    """The branch that has it while one of its tasks is held."""

    def held(self) -> Combined:
        name = self.branch.removesuffix("all") + "proposed" if self.branch else self.proposed
        return Combined("", self.commit, self.check, name)


class RunSummary(msgspec.Struct, kw_only=True):
    """A run, without its tasks."""

    id: str
    name: str
    host: str
    project: str
    project_name: str
    base: str
    state: str
    """`starting`, `refused` (it could not start), `running`, `stalled` or `finished`."""
    reason: str
    """While `starting`: `other-check` (it waits for one), `broken-sources`, `setup`, `check` or `agents`.

    While `running`: `combining`, `settling`, `verifying`, `repairing` or empty. Otherwise the cause.
    """
    created_at: int
    since: int
    """When it entered that state."""
    fetched_at: int
    """When its final results were fetched, or 0."""
    counts: dict[str, int]
    """The number of tasks in each state."""
    combined: Combined
    exit_code: int
    """That of `fleettrio review`, as far as the host can tell without the caller's branch."""
    branch: str = ""
    """The caller's branch, for which the work is meant. Empty if the run does not know it."""
    head: str = ""
    """The caller's commit on which the combined work stands: `base`, or that of the last update."""
    is_stopped: bool = False
    """Whether the operator's last command was `stop`."""


class Runs(msgspec.Struct):
    """A host's runs, newest first."""

    runs: list[RunSummary]
    omitted: int = 0
    """The number of older ones that did not fit."""


class OneRun(msgspec.Struct, forbid_unknown_fields=True):
    """Cancel a run's unfinished tasks, and keep its results. One that never started is removed."""

    host: Line
    run: Line
    """The run's id."""


class ShowRun(msgspec.Struct, forbid_unknown_fields=True):
    """Return a run, and as many of its tasks as fit.

    - `run.show`: Return it for a review.
    - `run.results`: Return what the next run of its file must know. `first` then counts the parts.
    """

    host: Line
    run: Line
    first: int = 1
    """The number of the first task, or 0 for none."""


class RunAgent(msgspec.Struct):
    """One of a run's agents. It is restarted for each attempt."""

    name: str
    profile: str
    state: str = "starting"
    """`starting`, `blocked` (at a first-run question), `ready` or `left-out`."""
    detail: str = ""
    about: str = ""
    """For a built-in profile that is ready: its client, model and login."""
    only_verifies: bool = False


class Usage(msgspec.Struct, frozen=True):
    """The tokens that clients have reported."""

    input_tokens: int = 0
    """Includes those that were read from a cache, or written to one."""
    output_tokens: int = 0
    models: tuple[str, ...] = ()

    def plus(self, other: Usage | None) -> Usage:
        other = other or Usage()
        models = tuple(sorted({*self.models, *other.models}))
        return Usage(self.input_tokens + other.input_tokens, self.output_tokens + other.output_tokens, models)


class Window(msgspec.Struct, frozen=True, kw_only=True):
    """One limit of a subscription, as its client last reported it. It includes use outside the run."""

    profile: str
    name: str
    """Its length, such as `5h` or `7d`."""
    used_percent: float
    resets_at: int
    """In Unix milliseconds, or 0 if that is unknown."""


class Changes(msgspec.Struct):
    """The size of a diff."""

    files: int = 0
    insertions: int = 0
    deletions: int = 0


class Addition(msgspec.Struct):
    """What a verification has added to the combined work `origin`."""

    branch: str | None
    origin: str
    commit: str


class Verification(msgspec.Struct):
    """How a task's `verified` came about."""

    agent: str = ""
    """The verifier."""
    lines: str = ""
    """Its lines about the task."""
    missing: str = ""
    """Why there is no verdict: `cancelled`, `no-agent`, `no-verdict`, `edited-source` or another reason."""
    repaired_by: str = ""
    """The agent that was asked to close its gaps."""
    repair: Addition | None = None
    """That agent's work with the tests, if the combined work has it."""
    tests: Addition | None = None
    """The failing tests of a `gap`."""
    repair_failure: str = ""
    """Why the repair has not closed a `gap`, in the terms of a task's `combined`, `reason` or `state`.

    `disputed` means that the repair has removed or changed the test.
    """


class RunTask(msgspec.Struct, kw_only=True):
    """A task, as `fleettrio review --json` prints it."""

    n: int
    title: str
    state: str
    """While unfinished: `queued`, `working` or `checking`.

    Then `passed`, `unchecked`, `no-change`, `check-failed`, `failed`, `cancelled` or `blocked`.
    """
    reason: str
    agent: str | None
    branch: str | None
    commit: str | None
    answer: str | None
    attempts: int
    tests_changed: list[str]
    denied: list[str]
    combined: str | None
    """`yes`, `conflict`, `breaks-check` or `dropped`."""
    questions: list[str]
    """What the model asked, and was told to decide by itself."""
    changes: Changes
    kept: list[str]
    """The refs of unfinished attempts, side branches, stashes and ignored files."""
    original_check: str | None = None
    """`passed` or `failed`, with the tests as the task found them; null if that check did not run."""
    notes: list[str] = []
    """Any of `needs-own-tests`, `check-changed`, `tests-changed`, `tests-miss-change`, `flaky` and `left-failing`."""
    stale_files: list[str] = []
    """The tracked files that set-up or the check changes on its commit, but not on the base."""
    large_files: dict[str, int] = {}
    """The size of each large file that it adds."""
    after: list[int] = []
    """The tasks that it builds on."""
    blocked_by: list[int] = []
    """If it is `blocked`, the tasks whose failure, cancellation or drop is the cause."""
    origin: str | None = None
    """The commit from which its changes are measured."""
    combined_commits: list[str] = []
    """Its commit in the combined work, and those of its repairs."""
    settled: bool = False
    """Whether the combined work has it in a form that an agent has made, because it conflicted or broke the check."""
    resolved: list[str] = []
    """The files whose conflicts its agent has resolved: in a settlement, a follow-up, or the merge of predecessors."""
    conflicts: list[str] = []
    """If `combined` is `conflict`, the files that conflict."""
    conflicts_with: list[int] = []
    """The combined tasks that change those files."""
    usage: Usage | None = None
    """The sum over all its attempts; null if its clients have reported none."""
    cause: str = ""
    """If it has failed or breaks the check, the start of its agent's explanation or one line of the output."""
    caveat: str = ""
    """If it has a result, the part of its answer that admits to unfinished work."""
    needs_person: str = ""
    """What its agent has marked as work that only a person can do."""
    decision: str | None = None
    """`held`, `undone`, `unfinished`, `gap` or `unverified` until a person has decided, and then `accepted`."""
    to_decide: list[str] = []
    """The open causes that the host knows: `tests`, `lines`, `undone`, `unfinished`, `gap` or `unverified`."""
    changed_lines: str = ""
    """If it is held for `tests` or `lines`, the start of `TaskDetail.changed_lines`."""
    undone_by: int = 0
    """The task that has removed all its changes from the combined work. It is 0 if none has, or if the caller has."""
    overwrites: list[str] = []
    """The ignored files of the caller's clone that merging it replaces. Only `fleettrio review` fills in this."""
    collisions: list[str] = []
    """Likewise, its paths that differ from another only in case, if the caller's disk cannot tell them apart."""
    saved_in: str = ""
    """The folder with copies of the files in `overwrites`, once it is accepted."""
    withheld: list[str] = []
    """The commands that show, on the host, the kept work that has a secret and is therefore never fetched."""
    changed_settings: list[str] = []
    """The settings of its client that changed while it worked. Only a task from an earlier release has any."""
    is_update: bool = False
    """Whether it is an update that release 0.7.0 has stored as a task."""
    taken_over_from: list[str] = []
    """The agents whose failing work a later attempt has continued."""
    verified: str | None = None
    """`done`, `repaired`, `gap` or `doubt`."""
    verification: Verification | None = None
    """Null unless it has a verdict, or one is missing."""


class RunView(msgspec.Struct, kw_only=True):
    """A run with a page of its tasks."""

    summary: RunSummary
    options: RunOptions
    agents: list[RunAgent]
    detail: str
    """Why it was refused or has stalled, or why the combined branch fails, with the end of any output."""
    tasks: list[RunTask]
    next: int
    """The `first` of the next page, or 0."""
    extra: ExtraOptions = msgspec.field(default_factory=ExtraOptions)
    shell: str = "/bin/sh"
    """The program that runs set-up and the check."""
    check_can_fail: bool | None = None
    """Whether the check failed on broken source files; null if that is not known."""
    warnings: list[str] = []
    """What the start has found out about the commands."""
    look_first: int = 0
    """The task that blocks the most others, or 0."""
    quota: list[Window] = []
    verifiers: list[str] = []
    """The profiles that may verify the work."""
    verification_usage: Usage | None = None
    """That of the verifiers and their repairs."""


class Part(msgspec.Struct, kw_only=True, omit_defaults=True):
    """One change that an item has asked for: its first result, or that of a follow-up."""

    n: int
    """The number of its task."""
    key: str
    """That of its item. Empty for the follow-up of an update of release 0.7.0."""
    context: str = ""
    """A digest of the item's context."""
    state: Literal["succeeded", "no-change", "open", "dropped", "removed"]
    """`removed` means that the file no longer has the item."""
    after: list[int] = []
    """The positions of the parts that it builds on, from 0."""
    origin: Commit | None = None
    commit: Commit | None = None
    final: Commit | None = None
    """The last commit that was built on it: the combined one, or else its task's."""
    carriers: list[Commit] = []
    """The commits of the combined branch that have had it.

    Any of them in a branch's history shows that it has arrived.
    """
    follow_ups: list[str] = []
    """Those that it has answered or, without a commit, has yet to answer."""
    left: str = ""
    """What its agent has left undone, unless that was accepted."""
    gaps: list[GapTests] = []
    """Those that await a decision."""
    is_rest: bool = False
    """Whether it only finishes the work of an earlier run."""
    failure: str = ""
    """Why its last attempt has failed."""


class RunResults(msgspec.Struct, kw_only=True):
    """What a clone records of a run, and keeps after the host has removed it."""

    summary: RunSummary
    revision: int
    stem: str
    """The name that was asked for."""
    source: str
    folder: str
    plan: str
    list_keys: list[str]
    cwd: str
    format: str
    in_order: bool
    profiles: list[str]
    """The last eight are as in `RunRequest`."""
    options: RunOptions
    extra: ExtraOptions
    head: Commit
    """The caller's newest commit that the combined work has."""
    omitted: list[str]
    """The keys of the items that earlier runs had done."""
    parts: list[Part]
    """Each comes after those that it builds on."""
    reader: int = 0
    """The version of the rules by which its file was read."""
    next: int = 0


class OneTask(msgspec.Struct, forbid_unknown_fields=True):
    """Return more of one task.

    - `run.task`: Return its text, attempts, check output and changed files.
    - `run.diff`: Return its diff.
    """

    host: Line
    run: Line
    n: int


class AttemptView(msgspec.Struct, kw_only=True):
    """One agent's work on a task."""

    agent: str
    started_at: int
    ended_at: int = 0
    outcome: str = ""
    """The state that it led to, or the reason for which it failed."""
    detail: str = ""
    problems: list[str] = []
    """The outcomes that the model was asked to repair."""
    is_counted: bool = True
    """False if an outage, a reboot or a full disk ended it."""
    is_settlement: bool = False
    """Whether the run queued it, to merge the finished task with others."""
    is_taken_over: bool = False
    """Whether the next attempt has started from its failing work."""


class TaskDetail(msgspec.Struct, kw_only=True):
    """All about one task."""

    task: RunTask
    text: str
    follow_ups: list[str]
    history: list[AttemptView]
    output: str
    """The end of the output of its last check or, if it breaks the combined branch, of that one."""
    files: list[str]
    changed_lines: str = ""
    """The lines for which it is held, or else its changes to existing tests and to the check, as a patch."""
    settlement: str = ""
    """The answer of its last settlement, if that is part of its result or has failed to bring it in."""
    merge_changes: str = ""
    """If it is `settled` or has `resolved` a conflict, what the agent changed in the merge, as a patch."""
    answers: list[str] = []
    """All that was answered to `text`, and then to each follow-up. An entry is empty if there is no answer."""
    repair_answer: str = ""
    """That of the agent that was asked to close its gaps."""
    repair_output: str = ""
    """If that repair has failed, its explanation or the end of its check's output."""
    verification_changes: str = ""
    """The combined repair or else the verifier's tests, as a patch."""


class TaskDiff(msgspec.Struct):
    """A task's changes, as a patch."""

    text: str


class ChangeTask(msgspec.Struct, forbid_unknown_fields=True):
    """Continue a finished task with a follow-up, drop a task, or accept its result. The result says what changed."""

    host: Line
    run: Line
    n: int
    """With `accept`, 0 means every task."""
    action: Literal["again", "drop", "accept"]
    text: Annotated[str, Meta(max_length=MAX_TEXT)] = ""
    key: Line = ""
    """An idempotency key for a follow-up."""
    others: Annotated[list[int], Meta(max_length=MAX_TASKS)] = []
    """Further tasks. If one of them cannot be changed, none is."""
    dry_run: bool = False
    """Only say what would change."""


class UpdateRun(msgspec.Struct, forbid_unknown_fields=True):
    """Replay the tasks on a commit of the caller's. `run.upload` has sent a git pack with its history."""

    host: Line
    run: Line
    transfer: Line
    commit: Commit
    branch: Line
    """The caller's branch that has the commit. The run records it."""
    merged: Annotated[list[Commit], Meta(max_length=100 * MAX_TASKS)] = []
    reverted: Annotated[list[Commit], Meta(max_length=100 * MAX_TASKS)] = []
    """The `commit` of each `Part` that the branch has, and of each that it has had and lost. Neither is replayed."""


class PackRun(msgspec.Struct, forbid_unknown_fields=True):
    """Pack a run's results. The last three fields are as for `work.pack`."""

    host: Line
    run: Line
    transfer: Line
    have: Annotated[list[Commit], Meta(max_length=2_000)]
    is_partial: bool = False


class PackedRun(msgspec.Struct):
    """A download that consists of an index and a git pack."""

    size: int
    piece: int
    index_size: int
    """The index maps refs to commits, in JSON. They are below `refs/heads/run/NAME/` or `refs/fleettrio/runs/`."""
    omitted: list[str] = []
    """Notes on work that was too large, and stays on the host."""


class DownloadRun(msgspec.Struct, forbid_unknown_fields=True):
    """Read a piece of what `run.pack` has packed."""

    host: Line
    transfer: Line
    offset: Annotated[int, Meta(ge=0, le=2**53)]
    length: Annotated[int, Meta(ge=1, le=PIECE_BYTES)]


class MergedRun(msgspec.Struct, forbid_unknown_fields=True):
    """Report the tasks of a run that the caller's own branch no longer needs. A run with other work does not expire."""

    host: Line
    run: Line
    tasks: Annotated[list[int], Meta(max_length=MAX_TASKS)]
    revision: int
    """That of `run.results`. The report lapses when the results change."""


class PruneRun(msgspec.Struct, forbid_unknown_fields=True):
    """Describe a run as `prune` does. With `take`, remove it if it has ended, even if its work is not merged."""

    host: Line
    run: Line
    take: bool = False


def serves_stop(method: str, params: object) -> bool:
    """Return whether a call finds, stops or watches a run. Only these work between different releases."""
    return method in ("run.list", "run.stop") or (isinstance(params, ShowRun) and not params.first)


METHODS: Methods = {
    "run.prepare": (PrepareRun, PreparedRun),
    "run.upload": (UploadProject, Done),
    "run.start": (RunTransfer, StartedRun),
    "run.list": (ListRuns, Runs),
    "run.show": (ShowRun, RunView),
    "run.results": (ShowRun, RunResults),
    "run.task": (OneTask, TaskDetail),
    "run.diff": (OneTask, TaskDiff),
    "run.change": (ChangeTask, Done),
    "run.update": (UpdateRun, Done),
    "run.stop": (OneRun, Done),
    "run.pack": (PackRun, PackedRun),
    "run.download": (DownloadRun, Downloaded),
    "run.fetched": (RunTransfer, Done),
    "run.merged": (MergedRun, Done),
    "run.prune": (PruneRun, Orphan),
}
