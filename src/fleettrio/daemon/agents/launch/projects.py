"""The repositories that this host keeps for `spawn --from-here`: `projects/NAME-ID` in the state folder.

One has no files checked out, and no remote. It is not bare, because clients trust a worktree by its main one.
"""

import contextlib
import os
import re
import secrets
import shutil
import tempfile
from collections.abc import Iterable, Mapping
from pathlib import Path

import trio

from fleettrio._util.files import entries_of, exists, read_regular, remove_tree
from fleettrio._util.phrases import name_list
from fleettrio._util.sizes import format_size
from fleettrio.daemon.agents.launch.errors import LaunchError
from fleettrio.daemon.agents.launch.worktree import disable_programs, run_git
from fleettrio.daemon.git.command import GitError
from fleettrio.daemon.git.unsaved import Checkout, read_link
from fleettrio.git.projects.names import SENT
from fleettrio.git.safety import git_version, version_problem
from fleettrio.schema.spawns import Orphan
from fleettrio.wire.causal import is_object_id
from fleettrio.wire.selectors import PROJECT_CHARS

_RETURNED = "fleettrio-returned"
"""The file in a git directory that lists the commits which another repository has too."""
_DRAFT = ".new_"


class Projects:
    """Finds, creates and removes the repositories in `folder`. A project is identified by its root commit."""

    def __init__(self, folder: Path, env: Mapping[str, str]) -> None:
        self._folder = folder
        self._env = env
        self._creation = trio.Lock()

    def find(self, project: str) -> Path:
        """Return the project's repository. Raises `LaunchError`."""
        if found := self._find(project):
            return found
        raise LaunchError("worktree", "the project has not been sent to this host")

    def id_of(self, git_dir: Path) -> str:
        """Return the start of the project's id if `git_dir` is in one of these repositories, and otherwise ""."""
        return next((folder.name[-PROJECT_CHARS:] for folder in git_dir.parents if folder.parent == self._folder), "")

    async def prepare(self, project: str, name: str, user: str, email: str) -> Path:
        """Return the project's repository, created if necessary, with this author. Raises `LaunchError`."""
        async with self._creation:
            path = self._find(project) or await self._create(project, name)
            for key, value in (("user.name", user), ("user.email", email)):
                if value and value.isprintable():
                    await run_git(path, self._env, "config", "--", key, value)
        return path

    async def prune(self, *, remove: bool) -> list[Orphan]:
        """List the repositories without a worktree, and optionally remove those whose work has all been fetched."""
        found = []
        async with self._creation:
            for path in sorted(self._folder.glob("*")):
                is_draft = path.name.startswith(_DRAFT)
                if path.is_symlink() or not (is_draft or (path / ".git").is_dir()) or self._has_worktree(path):
                    continue
                found.append(orphan := Orphan("project", str(path), ""))
                try:
                    work = "" if is_draft else await _unreturned(path)
                    size = format_size(await trio.to_thread.run_sync(_size_of, path))
                    orphan.detail = f"{size}; {work or 'no agent uses it, and it has no unfetched work'}"
                    if remove and not work:  # under a draft's name, a part that remains is not taken for the project
                        draft = path.rename(self._folder / f"{_DRAFT}{secrets.token_hex(4)}")
                        await trio.to_thread.run_sync(remove_tree, draft)
                        orphan.gone = True
                except (GitError, OSError, ValueError) as error:
                    orphan.detail = str(error)
        return found

    def _has_worktree(self, path: Path) -> bool:
        """Return whether any worktree may need the repository, even one that is unreadable or has a broken link."""
        try:
            for entry in entries_of(path / ".git/worktrees"):
                link = read_link(entry / "gitdir")
                if link is None or exists(link.parent) or exists(self._folder.with_name("worktrees") / entry.name):
                    return True
        except OSError:
            return True
        return False

    def _find(self, project: str) -> Path | None:
        return min(self._folder.glob(f"*-{project[:PROJECT_CHARS]}"), default=None)

    async def _create(self, project: str, name: str) -> Path:
        name = re.sub(r"^[.-]|[^A-Za-z0-9._-]", "_", name[:40]) or "project"
        self._folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        draft = Path(tempfile.mkdtemp(dir=self._folder, prefix=_DRAFT))
        try:
            hashing = "sha1" if len(project) == 40 else "sha256"
            env = await disable_programs(draft, self._env, filters=False)
            version = await run_git(draft, env, "version")
            if problem := version_problem(version):
                raise LaunchError("worktree", problem)
            is_implied = hashing == "sha1" and git_version(version) < (2, 28)  # that git has no such option
            option = [] if is_implied else [f"--object-format={hashing}"]
            await run_git(draft, env, "init", "--quiet", "--template=", *option)
            return Path(await trio.Path(draft).rename(self._folder / f"{name}-{project[:PROJECT_CHARS]}"))
        finally:
            shutil.rmtree(draft, ignore_errors=True)


def note_returned(git_dir: Path, commits: Iterable[str]) -> None:
    """Record that these commits have been fetched. If that fails, `prune` keeps the project."""
    with contextlib.suppress(OSError):
        flags = os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NOFOLLOW | os.O_NONBLOCK
        with open(os.open(git_dir / _RETURNED, flags, 0o600), "a", encoding="ascii") as file:
            print(*commits, file=file)


async def _unreturned(path: Path) -> str:
    """Describe the work that may exist only in a project's repository."""
    if files := set(os.listdir(path)) - {".git"}:
        return f"it has files: {name_list(files)}"
    repository = Checkout(path, path / ".git")
    listing = ("for-each-ref", "--format=%(refname) %(objectname)")
    sent = {line.removeprefix(SENT) for line in (await repository.git(*listing, SENT)).split("\n")}
    own = set((await repository.git(*listing, "refs/tags", "refs/notes")).split("\n")) - sent
    if tags := [line.partition(" ")[0].split("/", 2)[-1] for line in own if line]:
        return f"it has tags or notes, which `fetch` does not take: {name_list(tags)}"
    returned: list[str] = []
    with contextlib.suppress(FileNotFoundError):
        returned = read_regular(repository.git_dir / _RETURNED, 2**26).decode("ascii").split()
    lines = tuple(f"^{commit}" for commit in returned if is_object_id(commit))
    listed = await repository.git("rev-list", "--ignore-missing", "--all", "--reflog", "--stdin", lines=lines)
    commits = set(listed.split())
    refs = await repository.git("for-each-ref", "--format=%(objectname) %(refname:short)")
    names = [name for tip, _, name in (line.partition(" ") for line in refs.split("\n")) if tip in commits]
    return f"it has commits that may not have been fetched: {name_list(names or commits)}" if commits else ""


def _size_of(folder: Path) -> int:
    return sum(path.lstat().st_size for path in folder.rglob("*"))
