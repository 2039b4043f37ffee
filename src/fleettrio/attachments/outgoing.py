"""Upload everything that one message attaches: files, and the sender's git work."""

import contextlib
import dataclasses
import tempfile
import unicodedata
from collections.abc import Sequence
from pathlib import Path

from fleettrio import schema
from fleettrio._util.transfers import Call, Progress, no_progress
from fleettrio._util.usertext import escaped
from fleettrio.attachments.handover import announced_commits, build_handover
from fleettrio.attachments.reading import Source, check_count, open_files, upload
from fleettrio.config.paths import Paths
from fleettrio.config.settings import load_config
from fleettrio.errors import FleetTrioError
from fleettrio.git.likely_secrets import own_tokens
from fleettrio.git.packing import NO_LIMIT
from fleettrio.schema.files import Attachment
from fleettrio.wire.file_names import listed_names, saved_names

_HANDOVER_FILES = 2


@dataclasses.dataclass(frozen=True, kw_only=True)
class GitWork:
    """A request to hand over the worktree that contains `directory`."""

    directory: str
    base: str
    paths: Paths
    """fleettrio's own folders, which are never included."""
    caller: str
    """The sender's gid."""
    to: Sequence[str] = ()
    """The recipients, whose commits determine the default base."""
    re: str = ""
    """For a reply, the message whose sender is the recipient."""
    confined: bool = False
    """See `build_handover`."""


def upload_all(
    call: Call, sources: Sequence[Source], git: GitWork | None, progress: Progress = no_progress
) -> tuple[list[Attachment], list[str]]:
    """Return the `files` of a `send` or `reply`, and notes for the sender on the git work and rewritten names."""
    if git is None:
        return upload(call, sources, progress), _renamed(sources)
    check_count(len(sources) + _HANDOVER_FILES)
    announced = [] if git.base else _announced(call, git)
    private = (git.paths.config_dir, git.paths.keys_dir, git.paths.state_dir)
    with tempfile.TemporaryDirectory(prefix="fleettrio-git-") as folder:
        handover = build_handover(
            git.directory,
            Path(folder),
            base=git.base,
            announced=announced,
            private=private,
            confined=git.confined,
            tokens=own_tokens(git.paths),
            max_bytes=_max_bytes(git.paths),
        )
        with open_files(handover.paths) as work:
            sources = [*work, *sources]  # the first files keep their names
            return upload(call, sources, progress), [*handover.notes, *_renamed(sources)]


def _max_bytes(paths: Paths) -> int:
    """Return this host's limit on attachments. If a sandbox hides it, the daemon still refuses the upload."""
    with contextlib.suppress(FleetTrioError, OSError):
        if paths.store.exists() and (config := load_config()).paths == paths:
            return config.files.message_bytes
    return NO_LIMIT.size


def _renamed(sources: Sequence[Source]) -> list[str]:
    """Return a note for each file that its recipient will save under another name."""
    names = zip(sources, saved_names(listed_names(source.name for source in sources)), strict=True)
    renamed = [(source, name) for source, name in names if name != unicodedata.normalize("NFC", source.name)]
    return [f"{escaped(source.path)} is attached as {name}" for source, name in renamed]


def _announced(call: Call, git: GitWork) -> list[str]:
    addresses = git.to
    if git.re:
        shown: schema.Shown = call("show", schema.Show(git.re))
        addresses = [view.sender_gid for view in shown.messages if view.direction == "in" and view.gid == git.caller]
    fleet: schema.Fleet = call("list", schema.Empty())
    return announced_commits(fleet.agents, addresses)
