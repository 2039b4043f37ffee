"""Confirm hook deliveries by finding their nonces in the session transcript.

If another hook blocks a prompt or the user withdraws it, the context added for that prompt is silently lost. The
transcript records only the text that reached the model.
"""

import dataclasses
from collections.abc import Callable, Iterable

import trio

from fleettrio._util.files import read_tail
from fleettrio._util.observe import get_logger
from fleettrio.daemon.hooks.delivery import HookDeliverer
from fleettrio.errors import FleetTrioError
from fleettrio.ids import Gid

MAX_SEARCHES = 256
SEARCH_TIMEOUT_S = 30.0
"""How long to keep searching. After that, confirmation is left to the next hook."""
POLL_S = 0.25
TAIL_BYTES = 1024 * 1024
"""The number of bytes to search at the end of a transcript."""
RECORD_S, RECORD_POLL_S = 3.0, 0.03
"""Copilot CLI writes its transcript about 0.1 s late. The hook waits 5 s for its answer."""

log = get_logger("hooks")


@dataclasses.dataclass(slots=True)
class _Search:
    gid: Gid
    path: str
    marks: tuple[bytes, ...]
    nonces: set[str]
    turn: str
    until: float


class TranscriptWatcher:
    """A bounded list of pending transcript searches. When it is full, confirmation is left to the next hook."""

    def __init__(self, deliverer: HookDeliverer) -> None:
        self.deliverer = deliverer
        self._searches: list[_Search] = []
        self._added = trio.Event()

    def watch(self, gid: Gid, transcript: str, marks: tuple[bytes, ...], nonces: Iterable[str], turn: str) -> None:
        """Search for `nonces` in the lines that have one of `marks`."""
        if len(self._searches) >= MAX_SEARCHES:
            log.warning("too many pending transcript searches", gid=gid)
            return
        until = trio.current_time() + SEARCH_TIMEOUT_S
        self._searches.append(_Search(gid, transcript, marks, set(nonces), turn, until))
        self._added.set()

    async def wait(self) -> None:
        """Return once there is something to search for."""
        if not self._searches:
            self._added = trio.Event()
            await self._added.wait()

    async def search(self, gid: Gid | None = None) -> None:
        """Search the transcripts of all agents, or of one, and report what is found."""
        for search in [search for search in self._searches if gid in (None, search.gid)]:
            found = await trio.to_thread.run_sync(_find, search.path, search.marks, frozenset(search.nonces))
            search.nonces -= found
            try:
                await self.deliverer.confirm(search.gid, nonces=found, turn=search.turn)
            except FleetTrioError as problem:
                log.error("cannot record delivery confirmation", gid=search.gid, reason=str(problem))
        now = trio.current_time()
        self._searches = [search for search in self._searches if search.nonces and search.until > now]


async def run_transcript_watcher(
    watcher: TranscriptWatcher, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
) -> None:
    """Poll transcripts while searches are pending. Cancellation is safe, since later hooks can still confirm."""
    task_status.started()
    while True:
        await watcher.wait()
        await watcher.search()
        await trio.sleep(POLL_S)


async def when_recorded[T](path: str, find: Callable[[], T | None], *, waits: bool) -> T | None:
    """Run `find` in a thread until it has a result. It reads the transcript at `path`, which may be written late."""
    deadline = trio.current_time() + (RECORD_S if waits else 0.0)
    while (found := await trio.to_thread.run_sync(find)) is None:
        if trio.current_time() >= deadline:
            log.warning("the transcript does not record a hook call", transcript=path)
            return None
        await trio.sleep(RECORD_POLL_S)
    return found


def _find(path: str, marks: tuple[bytes, ...], nonces: frozenset[str]) -> set[str]:
    """Return the nonces that the end of a transcript records as model input."""
    lines = read_tail(path, TAIL_BYTES).split(b"\n")
    inputs = [line for line in lines if any(mark in line for mark in marks)]
    return {nonce for nonce in nonces if any(nonce.encode() in line for line in inputs)}
