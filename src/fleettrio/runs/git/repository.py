"""A run's own repository, with its base and all results. Methods block, and raise `FleetTrioError` or `OSError`."""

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
from fleettrio._util.transfers import FileError
from fleettrio._util.usertext import escaped
from fleettrio.git.packing import Limit
from fleettrio.git.projects.packs import CHECK_OBJECTS
from fleettrio.git.safety import CACHES, version_problem
from fleettrio.git.scratch_repository import UNFILTER, ScratchRepository
from fleettrio.runs.git.checkout import Checkout, begin_merge
from fleettrio.runs.git.command import Git, GitError, lines, terminated
from fleettrio.runs.git.objects import ORIGIN_HEAD, Objects
from fleettrio.runs.git.rules import apply_rules, refuse_drivers
from fleettrio.runs.git.worktree_files import delete, files_below
from fleettrio.schema.runs import GitRules, RunRequest
from fleettrio.transports.text.sanitise import spelled_out
from fleettrio.wire.tree_paths import is_tree_path

_REF = re.compile(r"refs/(heads|tags|remotes)/[^\0- \x7f]+")
_OBJECT_FILE = re.compile(r"[0-9a-f]{2}/[0-9a-f]+|pack/\w+-[0-9a-f]+\.(pack|idx)")
CUT = "\n[the rest of the diff was cut]\n"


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
            if problem := version_problem(draft.git("--version")):
                raise FileError(f"on the host, {problem}", reason="old-git", hint="update git there")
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
        folder = self.objects.include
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

    def receive(self, pack: Path, commit: str) -> None:
        """Add a git pack, which must complete the history of `commit`."""
        with pack.open("rb") as file:
            self._git("index-pack", "--stdin", CHECK_OBJECTS, data=file)
        self._git("rev-list", "--objects", "--quiet", f"{commit}^{{commit}}", "--not", "--all")
        self.objects.keep(commit)

    def checkout(self, name: str, plan: str = "") -> Checkout:
        return Checkout(self._folder, name, self.objects, plan)

    def diff(self, origin: str, commit: str, limit: int) -> str:
        """Return a patch of at most `limit` bytes, with invisible characters spelled out."""
        patch = io.BytesIO()
        is_whole = self._git.copy("diff-tree", "-p", "-M", origin, commit, into=patch, limit=limit)
        data = spelled_out(patch.getvalue().decode(errors="replace")).encode()
        if len(data) > limit or not is_whole:
            data = data[: max(0, limit - len(CUT))] + CUT.encode()[:limit]
        return data.decode(errors="ignore")

    def tree_of(self, commit: str) -> str:
        return self._git("rev-parse", f"{commit}^{{tree}}")

    def replayed(self, tip: str, start: str, end: str, *, is_on_start: bool = False) -> tuple[str, list[str]]:
        """Apply the changes from `start` to its descendant `end` to `tip`, as `git cherry-pick` does.

        Return the tree, or else "" and the files that conflict. `is_on_start` promises that `start` is the merge base.
        """
        if self.tree_of(tip) == self.tree_of(start):
            return self.tree_of(end), []
        tree, *conflicts = self._merged(tip if is_on_start else self.grafted(tip, start), end)
        return tree, sorted(conflicts)

    def grafted(self, tip: str, start: str) -> str:
        """Return the files of `tip` in a commit whose merge with a descendant of `start` brings only what came after.

        git 2.39 cannot be given a merge base, so this makes `start` that base.
        """
        if tip == start:
            return tip
        question = ("grafted", tip, start)  # even a commit that exists is flushed again
        message = "The work that is already combined"
        return self._git.memory.recall(question, lambda: self.objects.commit(self.tree_of(tip), [tip, start], message))

    def pack(self, commits: Iterable[str], have: Iterable[str], file: IO[bytes], limit: int, *, thin: bool) -> None:
        """Append what the owner of `have` lacks of `commits`, unless the file would be longer than `limit`."""
        revisions = lines([*commits, *(f"^{commit}" for commit in self._git.commits(have))])
        command = ["pack-objects", "-q", "--revs", "--stdout", "--delta-base-offset"]
        if thin:
            command.append("--thin")
        if not self._git.copy(*command, data=revisions, into=file, limit=limit):
            raise Limit(limit, f"fetch them from {self.objects.path} with git").error("the results exceed", {})

    def _merged(self, ours: str, theirs: str) -> list[str]:
        """Return the merged tree and then the conflicts. Each combining and settlement asks about the same merges."""

        def ask() -> str:
            tree, conflicts = self._merge_trees(ours, theirs)
            return "\0".join((tree, *conflicts))

        return self._git.memory.recall(("merged", ours, theirs), ask).split("\0")

    def _merge_trees(self, ours: str, theirs: str) -> tuple[str, set[str]]:
        """Return the merged tree, or else the paths that conflict."""
        make_folder(self._folder / "indexes")
        with tempfile.TemporaryDirectory(dir=self._folder / "indexes") as scratch:
            drivers = self._merge_attributes(Path(scratch), ours, theirs)
            if not drivers:  # `merge-tree` overlooks attributes
                with contextlib.suppress(GitError):  # it also needs git 2.38
                    return self._git("merge-tree", "--write-tree", ours, theirs), set()
            return self._merge_in_worktree(Path(scratch, "tree"), ours, theirs, drivers)

    def _merge_attributes(self, scratch: Path, ours: str, theirs: str) -> set[str]:
        """Return the values of the attribute `merge` for the files whose contents git may have to merge."""
        spans = (f"{theirs}...{ours}", f"{ours}...{theirs}")
        our, their = (self._git.changes("diff", "--no-renames", span, "--") for span in spans)
        shared = {one.path for one in our} & {one.path for one in their}
        if not shared:
            return set()
        paths = shared.union(one.path for one in (*our, *their) if one.status == "A")  # any may be a new name
        git = self._git.using(GIT_INDEX_FILE=scratch / "index", GIT_WORK_TREE=scratch)
        git("read-tree", ours)
        found = git.fields("check-attr", "--cached", "--stdin", "merge", data=terminated(paths))
        return set(found[2::3]) - {"unspecified"}

    def _merge_in_worktree(self, tree: Path, ours: str, theirs: str, drivers: set[str]) -> tuple[str, set[str]]:
        self.objects.lend(tree, ours)
        git = self._git.using(GIT_DIR=tree / ".git", GIT_WORK_TREE=tree)
        refuse_drivers(git, drivers)  # a task may have named a new one
        git("config", "core.sparseCheckout", "true")
        (tree / ".git/info/sparse-checkout").write_text(".gitattributes\n")
        if git.run("read-tree", "--reset", "-u", ours, codes=(0, 128)).returncode:  # git 2.25 needs at least one file
            git("config", "core.sparseCheckout", "false")
            git("read-tree", "--reset", "-u", ours)
        conflicts = begin_merge(git, theirs)
        return "" if conflicts else git("write-tree"), conflicts


def _copy_repository(source: Path, draft: Objects) -> None:
    with tempfile.TemporaryDirectory(dir=draft.path) as scratch:
        original = ScratchRepository(source, Path(scratch), confined=False)
    git = draft.git.using(GIT_DEFAULT_REF_FORMAT="files", GIT_DEFAULT_HASH=original.object_format)
    git("init", "-q", "--bare", "--template=")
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
    apply_rules(draft, request.rules or GitRules(), request.base)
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
    for branch in (ref.removeprefix("refs/heads/") for ref in request.refs if ref.startswith("refs/heads/")):
        if request.refs.get(target := f"refs/remotes/origin/{branch}") in present and ORIGIN_HEAD in request.refs:
            git("symbolic-ref", ORIGIN_HEAD, target)
