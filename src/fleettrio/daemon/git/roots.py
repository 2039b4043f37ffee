"""A cache of root commits, which identify repositories. Finding one takes time in proportion to the history.

The key is a commit id, not a path. An id fixes all of a commit's ancestors, so an entry is true in every repository and
never goes out of date: after a new clone, a rewrite or an orphan branch, HEAD is simply another key. A new commit gets
the root of its nearest cached ancestor. Only first parents are followed, which gives exactly one root.
"""

import dataclasses
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Iterable

import trio

from fleettrio.daemon.git.command import GitError, git_output

CAPACITY = 4_096
NEARBY = 200
"""How many ancestors are searched for a cached one before the whole history is walked."""
_SPACING = 20
"""One in this many nearby ancestors is cached too, for other branches to find."""
_MAX_WALKS = 64
WALK_LIMIT_S = 300.0


@dataclasses.dataclass(slots=True)
class _Walk:
    tree: str
    head: str
    done: trio.Event = dataclasses.field(default_factory=trio.Event)
    root: str = ""
    problem: str = "the search for the repository's first commit did not finish"


class RootCommits:
    """Maps commits to their root commits, and forgets the least recently used."""

    def __init__(self) -> None:
        self._roots: OrderedDict[str, str] = OrderedDict()
        self._walks: dict[tuple[str, str], _Walk] = {}
        self._queue: trio.MemorySendChannel[_Walk] | None = None

    async def find(self, tree: str, head: str) -> str:
        """Return the root commit of `head` in the worktree `tree`. Raises `GitError`.

        While `serve` runs, a long walk continues after the caller is cancelled, so that a later call succeeds.
        """
        if head in self._roots:
            return self._remember([head], self._roots[head])
        if (tree, head) not in self._walks and (root := await self._search(tree, head, walks=self._queue is None)):
            return root
        walk = self._walks.get((tree, head)) or self._request(tree, head)
        await walk.done.wait()
        if not walk.root:
            raise GitError(walk.problem)
        return walk.root

    async def serve(self, on_found: Callable[[str], Awaitable[None]]) -> None:
        """Walk long histories, one at a time, until cancelled. Call `on_found` with the worktree after each success."""
        self._queue, walks = trio.open_memory_channel[_Walk](_MAX_WALKS)
        try:
            async for walk in walks:
                try:
                    with trio.move_on_after(WALK_LIMIT_S):
                        walk.root = await self._search(walk.tree, walk.head, walks=True)
                except GitError as error:
                    walk.problem = str(error)
                self._walks.pop((walk.tree, walk.head)).done.set()
                if walk.root:
                    await on_found(walk.tree)
        finally:
            self._queue = None
            while self._walks:
                self._walks.popitem()[1].done.set()

    def _request(self, tree: str, head: str) -> _Walk:
        if self._queue is None or len(self._walks) >= _MAX_WALKS:
            raise GitError("the search for the repository's first commit could not be queued")
        walk = self._walks[tree, head] = _Walk(tree, head)
        self._queue.send_nowait(walk)
        return walk

    async def _search(self, tree: str, head: str, *, walks: bool) -> str:
        """Return the root of `head`, or "" if that takes a walk of a long history and `walks` is false."""
        nearby = (await git_output(tree, "rev-list", "--first-parent", f"--max-count={NEARBY}", head, "--")).split()
        root = next((self._roots[commit] for commit in nearby if commit in self._roots), "")
        if not root:
            root = nearby[-1]
            if len(nearby) == NEARBY:
                if not walks:
                    return ""
                root = (await git_output(tree, "rev-list", "--first-parent", "--max-parents=0", root, "--")).strip()
            # A clone that has just become shallow hides the parents of its oldest commit from rev-list.
            if (await git_output(tree, "cat-file", "commit", root)).partition("\n")[2].startswith("parent "):
                raise GitError("the repository's history is incomplete")
        return self._remember(reversed(nearby[::_SPACING]), root)

    def _remember(self, commits: Iterable[str], root: str) -> str:
        for commit in commits:
            self._roots[commit] = root
            self._roots.move_to_end(commit)
        while len(self._roots) > CAPACITY:
            self._roots.popitem(last=False)
        return root


ROOT_COMMITS = RootCommits()
"""The cache of this process. Its entries do not depend on who asks, or where."""
