"""Write the commits of the combined branch, whose first-parent history has one commit for each of its tasks."""

import re
from collections.abc import Callable, Iterable

from fleettrio.runs.git.repository import Repository
from fleettrio.runs.host.store import RunStore
from fleettrio.runs.model.answers import commit_body
from fleettrio.runs.model.graph import Node
from fleettrio.runs.reading.task_file import whole_title

Chain = list[tuple[Node, str]]
"""The merged tasks, each with the commit after its merge."""
_DIVIDER = re.compile(r"(?m)^(?=---\s|\S -+ >8 -+$)")
"""The start of a line at which git would stop looking for trailers."""


class CombinedHistory:
    """The merges of `parts`, which are all the tasks that can be combined. `mask` removes secrets from a text."""

    def __init__(self, store: RunStore, repository: Repository, parts: list[Node], mask: Callable[[str], str]) -> None:
        self._store = store
        self._repository = repository
        self._run = store.run()
        self._parts = parts
        self._mask = mask
        self._logged = {self._run.base: 0}
        """For each tip, a bit for each task with a commit in its first-parent history. Sets would take megabytes."""

    def offer(self, parts: list[Node]) -> None:
        """Replace the tasks that can be combined. Those that have been merged must be unchanged."""
        self._parts = parts

    def extend(self, start: Chain, parts: Iterable[Node]) -> Chain:
        """Return `start` with the merges of those `parts` that do not conflict."""
        chain = [*start]
        tip = chain[-1][1] if chain else self._run.base
        for part in parts:
            if not self._is_logged(part, tip):
                if not (tree := self._repository.merged_tree(tip, part.commit)):
                    continue
                for other in self._brought_in(part, tip):
                    tip = self._commit(tip, other, self._repository.merged_tree(tip, other.commit))
                tip = self._commit(tip, part, tree)
            chain.append((part, tip))
        return chain

    def _is_logged(self, part: Node, tip: str) -> bool:
        return bool(self._logged[tip] & 1 << part.n)

    def _brought_in(self, part: Node, tip: str) -> list[Node]:
        """Return the other tasks that a part's commit has, and that have no commit in `tip` yet."""
        contained = (each for each in self._parts if part.contains.get(each.n) == each.commit)
        others = (each for each in contained if not self._is_logged(each, tip))
        return [each for each in others if self._repository.objects.git.contains(part.commit, each.commit)]

    def _commit(self, tip: str, part: Node, tree: str) -> str:
        """Without a `tree`, the commit is empty, and the task's changes arrive with the task that has settled them."""
        objects = self._repository.objects
        is_new = tree and not objects.git.contains(tip, part.commit)
        parents = [tip, part.commit] if is_new else [tip]
        commit = objects.commit(tree or objects.git("rev-parse", f"{tip}^{{tree}}"), parents, self._message(part.n))
        self._logged[commit] = self._logged[tip] | 1 << part.n
        return commit

    def _message(self, n: int) -> str:
        task = self._store.task(n)
        title = whole_title(task.text)
        is_cut = task.title.endswith("…") and title.startswith(task.title[:-1])
        trailer = f"Fleettrio-Task: {self._run.name}/{n}"  # git takes no trailer from an earlier paragraph
        trailer = "\n".join(f"Fleettrio-Repair: {self._run.name}/{each}" for each in task.repairs) or trailer
        paragraphs = (title if is_cut else task.title, commit_body(task).expandtabs(4), trailer)
        return _DIVIDER.sub("  ", self._mask("\n\n".join(filter(None, paragraphs))))
