"""A run's own repository, with its base and all results. Methods block, and raise `FleetTrioError` or `OSError`."""

from __future__ import annotations

import contextlib
import fnmatch
import io
import os
import re
import shutil
import tempfile
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import IO

from fleettrio._util.files import locked, make_folder, sync_files, sync_folder, write_atomic
from fleettrio._util.git import CACHES
from fleettrio._util.usertext import escaped
from fleettrio.attachments.base import FileError
from fleettrio.attachments.packing import Limit
from fleettrio.attachments.scratch_repository import UNFILTER, ScratchRepository
from fleettrio.runs.git.checkout import Checkout, begin_merge
from fleettrio.runs.git.command import Git, GitError, lines
from fleettrio.runs.git.objects import Objects
from fleettrio.runs.git.worktree_files import delete, files_below
from fleettrio.schema.runs import RunRequest
from fleettrio.wire.causal import is_tree_path

__all__ = ("Repository",)

_REF = re.compile(r"refs/(heads|tags|remotes)/[^\0- \x7f]+")
_OBJECT_FILE = re.compile(r"[0-9a-f]{2}/[0-9a-f]+|pack/\w+-[0-9a-f]+\.(pack|idx)")
_CUT = "\n[the rest of the diff was cut]\n"


class Repository:
    """The repository of the run in `folder`. Threads may share it."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self.objects = Objects(folder / "repo.git")
        self._git = self.objects.git

    def create(self, source: Path, request: RunRequest) -> None:
        """Create it from the worktree `source`, which has the base and is not needed afterwards."""
        if not self.objects.path.exists():
            draft = Objects(self._folder / "repo.new")
            delete(draft.path)
            make_folder(draft.path)
            _copy_repository(source, draft)
            _describe(draft, request)
            sync_files(draft.path.rglob("*"))
            sync_folder(draft.path)
            draft.path.rename(self.objects.path)
            sync_folder(self._folder)
        self.include(request.files)

    def include(self, files: Mapping[str, tuple[int, bytes]]) -> None:
        """Replace the ignored files that each checkout gets at its next reset."""
        for name in files:
            if not is_tree_path(name) or any(str(parent) in files for parent in Path(name).parents):
                raise FileError(f"cannot copy {escaped(name)} into a checkout", reason="bad-name")
        folder = self._folder / "include"
        draft = self._folder / "include.new"
        with locked(folder):
            for name in set(files_below(folder)).difference(files):
                delete(folder / name)
            for name, (mode, data) in files.items():
                path = folder / name
                make_folder(path.parent)
                delete(draft)
                if path.is_dir():
                    delete(path)
                write_atomic(path, data, draft, replace=True)
                path.chmod(mode & 0o755 | 0o400)
                sync_folder(path.parent)

    def checkout(self, name: str) -> Checkout:
        return Checkout(self._folder, name, self.objects)

    def diff(self, origin: str, commit: str, limit: int) -> str:
        """Return a patch of at most `limit` bytes."""
        patch = io.BytesIO()
        self._git.copy("diff-tree", "-p", "-M", origin, commit, into=patch, limit=limit)
        data = patch.getvalue().decode(errors="replace").encode()
        if len(data) > limit:
            data = data[: max(0, limit - len(_CUT))] + _CUT.encode()[:limit]
        return data.decode(errors="ignore")

    def merge(self, ours: str, theirs: str, message: str) -> str | None:
        """Return a commit that has both, or None if they conflict."""
        if self._git.contains(ours, theirs):
            return ours
        try:
            tree = self._git("merge-tree", "--write-tree", ours, theirs)
        except GitError:  # that command needs git 2.38, and overlooks attributes such as `merge=union`
            tree = self._merge_in_worktree(ours, theirs)
        return self.objects.commit(tree, [ours, theirs], message) if tree else None

    def pack(self, commits: Iterable[str], have: Iterable[str], file: IO[bytes], limit: int, *, thin: bool) -> None:
        """Append what the owner of `have` lacks of `commits`, unless the file would be longer than `limit`."""
        revisions = lines([*commits, *(f"^{commit}" for commit in self._git.commits(have))])
        command = ("pack-objects", "-q", "--revs", "--stdout", "--delta-base-offset", *["--thin"] * thin)
        if not self._git.copy(*command, data=revisions, into=file, limit=limit):
            raise Limit(limit, f"fetch them from {self.objects.path} with git").error("the results exceed", {})

    def _merge_in_worktree(self, ours: str, theirs: str) -> str:
        make_folder(self._folder / "indexes")
        with tempfile.TemporaryDirectory(dir=self._folder / "indexes") as name:
            tree = Path(name)
            self.objects.lend(tree, ours)
            git = self._git.using(GIT_DIR=tree / ".git", GIT_WORK_TREE=tree)
            git("config", "core.sparseCheckout", "true")
            (tree / ".git/info/sparse-checkout").write_text(".gitattributes\n")
            git("read-tree", "--reset", "-u", ours)
            return "" if begin_merge(git, theirs) else git("write-tree")


def _copy_repository(source: Path, draft: Objects) -> None:
    with tempfile.TemporaryDirectory(dir=draft.path) as scratch:
        original = ScratchRepository(source, Path(scratch), confined=False)
    git = draft.git.using(GIT_DEFAULT_REF_FORMAT="files")
    git("init", "-q", "--bare", "--template=", f"--object-format={original.object_format}")
    if original.is_shallow:
        shutil.copy(original.common_dir / "shallow", draft.path)
    stores = [(original.common_dir / "objects").resolve()]
    for store in stores:
        with contextlib.suppress(FileNotFoundError):
            alternates = os.fsdecode((store / "info/alternates").read_bytes()).splitlines()
            stores += {(store / line).resolve() for line in alternates}.difference(stores)
        for name in filter(_OBJECT_FILE.fullmatch, files_below(store)):
            target = draft.path / "objects" / name
            target.parent.mkdir(exist_ok=True)
            try:
                os.link(store / name, target)
            except OSError:
                if not target.exists():
                    shutil.copy(store / name, target)


def _describe(draft: Objects, request: RunRequest) -> None:
    """Check the base, and write the refs and settings that each checkout gets."""
    git = draft.git
    try:
        git("rev-list", "--objects", "--quiet", "--no-walk", f"{request.base}^{{commit}}")
    except GitError:
        hint = f"if it is a partial clone, run `{UNFILTER}` there"
        raise FileError("the repository on the host lacks files of the base", reason="git-failed", hint=hint) from None
    for key, value, default in (("name", request.user, "fleettrio"), ("email", request.email, "fleettrio@localhost")):
        git("config", "--", f"user.{key}", escaped(value) if re.search(r"\w", value) else default)
    _create_refs(git, request)
    shutil.copyfile(draft.path / "packed-refs", draft.shared_refs)
    tracked = {os.path.basename(name) for name in git.fields("ls-tree", "-r", "-t", "--name-only", request.base)}
    caches = (pattern for pattern in (*CACHES, ".venv", ".coverage") if not fnmatch.filter(tracked, pattern))
    (draft.path / "info").mkdir(exist_ok=True)
    (draft.path / "info/exclude").write_text(lines(caches))
    draft.keep(request.base, "base")


def _create_refs(git: Git, request: RunRequest) -> None:
    present = git.commits(request.refs.values())
    annotated = set(request.annotated)
    script = []
    for ref, commit in request.refs.items():
        if not _REF.fullmatch(ref):
            raise FileError(f"{escaped(ref)} is not the name of a branch or tag", reason="bad-name")
        if commit in present and ref in annotated:
            tagger = "tagger fleettrio <fleettrio@localhost> now"
            script += [f"tag {ref.removeprefix('refs/tags/')}", f"from {commit}", tagger, "data 0"]
        elif commit in present:
            script += [f"reset {ref}", f"from {commit}"]
    git("fast-import", "--quiet", "--date-format=now", data=lines(script))
    git("pack-refs", "--all")
