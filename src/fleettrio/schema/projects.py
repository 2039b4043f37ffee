"""Send a project to a host for `spawn`, and fetch an agent's work. Each method runs on the host that it names.

Commits travel as a git pack, in pieces. Every call but `project.offer` is safe to repeat. A transfer ends after ten
minutes without a call, or when that host's daemon stops.
"""

from typing import Annotated

import msgspec
from msgspec import Meta

from fleettrio.schema.base import Commit, Done, Line, Methods, Path
from fleettrio.schema.files import PIECE_BYTES, Downloaded

__all__ = (
    "MAX_NAMES",
    "DownloadWork",
    "FetchReport",
    "Fetched",
    "ImportProject",
    "NameCommits",
    "Named",
    "OfferProject",
    "Offered",
    "PackWork",
    "Packed",
    "UploadProject",
    "WorkFetched",
)

MAX_NAMES = 500
_Commits = Annotated[list[Commit], Meta(max_length=256)]
_Size = Annotated[int, Meta(ge=0, le=2**53)]
_Piece = Annotated[int, Meta(ge=1, le=PIECE_BYTES)]


class OfferProject(msgspec.Struct, forbid_unknown_fields=True, kw_only=True):
    """Begin to send a project. The caller must be allowed to spawn `profile` there, and this host to manage it."""

    host: Line = ""
    profile: Line
    """An operator may leave it empty, unless `cwd` is given."""
    cwd: Path = ""
    """A clone on that host that takes the commits. By default, the host keeps a repository of its own."""
    project: Commit
    """The root commit."""
    name: Line
    """The name of the project's folder."""
    commits: _Commits
    """Commits to look for, newest first."""
    user: Line = ""
    email: Line = ""
    """The last two are the author of agents' commits in the host's own repository."""


class Offered(msgspec.Struct):
    """What the host has, and what it accepts."""

    transfer: str
    shared: _Commits
    """Those of `commits` that it has."""
    limit: int
    """The size of the largest pack."""
    piece: _Piece
    """The size of the largest piece."""
    is_partial: bool = False
    """Whether its repository is a partial clone, for which the pack must not be thin."""


class UploadProject(msgspec.Struct, forbid_unknown_fields=True):
    """Send a piece of a transfer.

    - `project.upload`: Send a piece of the pack.
    - `run.upload`: Send a piece of a `RunRequest`.
    """

    host: Line
    transfer: Line
    offset: _Size
    data: Annotated[bytes, Meta(max_length=PIECE_BYTES)]


class ImportProject(msgspec.Struct, forbid_unknown_fields=True):
    """Add the pack to the repository. `commit` can then be the `start` of a spawn."""

    host: Line
    transfer: Line
    commit: Commit


class NameCommits(msgspec.Struct, forbid_unknown_fields=True):
    """Create branches and tags in the host's own repository. Only an operator can move those that were sent before."""

    host: Line
    transfer: Line
    refs: Annotated[dict[Line, Commit], Meta(max_length=MAX_NAMES)]
    """The commit of each full ref name."""
    annotated: Annotated[list[Line], Meta(max_length=MAX_NAMES)] = []
    """Those of `refs` that are annotated tags."""


class Named(msgspec.Struct):
    """The result of `project.name`."""

    left: list[str]
    """The refs that were left as they are, for example because an agent has committed to them."""


class PackWork(msgspec.Struct, forbid_unknown_fields=True):
    """Pack an agent's commits and uncommitted work. For its spawner, and for an operator who manages its host."""

    host: Line
    agent: Line
    """The agent's global id."""
    transfer: Line
    """A random id."""
    have: _Commits
    """Commits that the caller has. If the agent's repository has none of them, the reason is `other-project`."""
    is_partial: bool = False
    """Whether the caller's repository is a partial clone, for which the pack must not be thin."""
    side_work: bool | msgspec.UnsetType = msgspec.UNSET
    """Add the branches, stashes and abandoned commits of a spawned agent's worktree."""
    limit: _Size | msgspec.UnsetType = msgspec.UNSET
    """The size of the largest pack. The caller's daemon sets it."""


class Packed(msgspec.Struct):
    """An agent's work, ready to be downloaded."""

    commit: Commit
    """`head`, or a commit on top of it with the uncommitted work."""
    head: Commit
    base: Annotated[str, Meta(pattern=r"^[0-9a-f]{0,64}\Z")]
    """The commit at which the agent's worktree was created; empty if unknown."""
    size: _Size
    piece: _Piece
    """The size of the largest piece."""
    omitted: list[str]
    """A phrase for each kind of omission, and for likely secrets that the work adds."""
    branches: dict[str, Commit] = {}
    stashes: list[Commit] = []
    abandoned: Commit | None = None
    """The last three are the side work. If several commits were abandoned, they are the parents of this one."""


class DownloadWork(msgspec.Struct, forbid_unknown_fields=True):
    """Read a piece of the pack."""

    host: Line
    agent: Line
    transfer: Line
    offset: _Size
    length: _Piece


class WorkFetched(msgspec.Struct, forbid_unknown_fields=True):
    """Report that the work is saved, so that `stop` may remove its worktree. That of a stopped agent is removed now."""

    host: Line
    agent: Line
    transfer: Line


class Fetched(msgspec.Struct, kw_only=True):
    """The outcome of `fleettrio fetch` for one agent."""

    agent: str
    outcome: str
    """`created`, `updated`, `unchanged`, `failed`, or `skipped` for a member or namesake in another project."""
    branch: str = ""
    commit: str = ""
    commits: int = 0
    has_uncommitted: bool = False
    changes: str = ""
    """The last three describe the agent's work that the caller's HEAD lacks."""
    merge_command: str = ""
    """The git command that adds that work to HEAD."""
    commit_first: list[str] = []
    """If the agent began with uncommitted work, the caller's files that must be committed before that command."""
    side_refs: list[str] = []
    """The refs that hold the agent's other branches, its stashes and the commits that it abandoned."""
    notes: list[str] = []
    reason: str = ""
    detail: str = ""
    hint: str = ""


class FetchReport(msgspec.Struct):
    """The output of `fleettrio fetch --json`."""

    agents: list[Fetched]


METHODS: Methods = {
    "project.offer": (OfferProject, Offered),
    "project.upload": (UploadProject, Done),
    "project.import": (ImportProject, Done),
    "project.name": (NameCommits, Named),
    "work.pack": (PackWork, Packed),
    "work.download": (DownloadWork, Downloaded),
    "work.fetched": (WorkFetched, Done),
}
