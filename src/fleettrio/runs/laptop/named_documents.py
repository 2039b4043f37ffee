"""Find the documents that tasks name, and that the clone has but no checkout would get."""

import os
import re
import urllib.parse
from collections.abc import Iterator, Sequence
from pathlib import Path, PurePosixPath
from typing import NamedTuple

from fleettrio.git.scratch_repository import ScratchRepository
from fleettrio.runs.git.ignored_files import is_in_build_output
from fleettrio.runs.laptop.included_files import select
from fleettrio.runs.laptop.plan_file import paths_in_head
from fleettrio.runs.laptop.run_plan import RunPlan
from fleettrio.schema.runs import NewTask

_PROSE = "md|mdx|markdown|rst|adoc|org|pdf|docx|odt"
_OTHER = "txt|html|png|jpe?g|svg|webp|json|ya?ml|xml|csv|xlsx|sql|proto|graphql"
"""If such a file is ignored, it is more likely output or a private setting, unless it lies beside the plan."""
_EXTENSION = rf"\.(?i:{_PROSE}|{_OTHER})"
_PATH = re.compile(rf"(?<![\w./%+-])[\w./%+-]{{1,300}}(?:{_EXTENSION}|/)(?![\w/-]|\.\w)")
_QUOTED_PATH = re.compile(rf"""(?<=[`"'“<\[])[\w./][\w ./+()-]{{0,200}}{_EXTENSION}(?=[`"'”>\]])""")
"""A name with spaces."""
_NOT_TO_READ = re.compile(
    r"(?i)\b(?:(?:(?:re)?(?:create|generate)|(?:over)?write|add|produce|delete|remove|ignore|touch)"
    r"(?: (?:an?|the|new|file|document))*"
    r"|(?:write|save|export|output|print)(?: (?!according|conform)[\w-]+){0,3} (?:to|into))"
    r""":? [`"'“*\[]*\Z"""
)
"""The words before the name of a file that a task makes, or leaves alone."""
_NAME_ENDS = re.compile(
    r"""[`"'”*\]]*(?:$|[.,;:(]| [-–—(]| (?:and|or|as|at|for|from|in|on|so|that|to|which|with|\w+ing)\b)"""
)
"""Without this, the name only describes what is made, as in `Write the design.md parser`."""


class Missing(NamedTuple):
    """Documents, by their paths from the top of the worktree."""

    untracked: list[str]
    ignored: list[str]


def missing_documents(repo: ScratchRepository, plan: RunPlan, tasks: Sequence[NewTask]) -> Missing:
    """Return the documents that `tasks` need, and that neither HEAD has nor `.worktreeinclude` includes."""
    if not (names := _needed_names(tasks)):
        return Missing([], [])
    home = plan.file.parent if plan.file else plan.directory
    committed = set(paths_in_head(repo))
    untracked = _files(repo, "--exclude-standard") - committed
    paths = set()
    for name in names:
        path = _locate(name, (home, plan.directory, repo.tree))
        if path and path.is_relative_to(repo.tree):
            paths.add(str(path.relative_to(repo.tree)))
        elif not path and (matches := _ending_with(name, untracked)) and not _ending_with(name, committed):
            paths |= matches

    # A folder that HEAD has is named as a place to work in, and not for the files in it.
    paths -= {".", *committed, *(str(folder) for name in committed for folder in PurePosixPath(name).parents)}
    files = _files(repo, "--", *sorted(paths)) if paths else set()
    documents = {name for name in files if _is_document(name) and repo.tree / name != plan.file}

    has_own_folder = not repo.tree.is_relative_to(home)
    ignored = set()
    for name in documents - untracked:
        is_beside_plan = has_own_folder and (repo.tree / name).is_relative_to(home)
        is_named_prose = name in paths and re.search(rf"(?i)\.(?:{_PROSE})\Z", name)
        if is_beside_plan or is_named_prose:
            ignored.add(name)
    if ignored:
        ignored.difference_update(select(repo, plan.folder).files)
    return Missing(sorted(documents & untracked), sorted(ignored))


def _needed_names(tasks: Sequence[NewTask]) -> set[str]:
    """Return the paths in the tasks' texts, except those that are first named as a file to make or to leave alone."""
    is_needed: dict[str, bool] = {}
    for line in dict.fromkeys(line for task in tasks for line in task.text.split("\n")):
        for found in _names_in(line):
            before = found.string[max(found.start() - 100, 0) : found.start()]
            is_spared = _NOT_TO_READ.search(before) and _NAME_ENDS.match(found.string, found.end())
            is_needed.setdefault(urllib.parse.unquote(found[0]), not is_spared)
    return {name for name, needed in is_needed.items() if needed}


def _names_in(line: str) -> Iterator[re.Match[str]]:
    line = re.sub(r"(?<=\w)\\(?=\w)", "/", line.replace("\\_", "_"))  # Markdown's escape, and Windows's separator
    for pattern in (_PATH, _QUOTED_PATH):
        yield from pattern.finditer(line)


def _locate(name: str, folders: Sequence[Path]) -> Path | None:
    """Return what a name means in the first folder that has it. A link that starts with `/` may mean the top."""
    paths = (*(folder / name for folder in folders), folders[-1] / name.lstrip("/"))
    return next((path.resolve() for path in paths if os.path.exists(path)), None)


def _files(repo: ScratchRepository, *options: str) -> set[str]:
    """Return the worktree's files, without those of submodules."""
    return set(repo.git("ls-files", "-z", "--cached", "--others", *options).split("\0")[:-1])


def _ending_with(name: str, paths: set[str]) -> set[str]:
    """Return the paths that a name may mean if it lacks their first folders."""
    return {path for path in paths if path.endswith(f"/{name}")}


def _is_document(path: str) -> bool:
    return bool(re.search(rf"{_EXTENSION}\Z", path)) and not is_in_build_output(path)
