"""Looks for what hooks handed out in the transcript of its session: what stands there went into the model.

A prompt that another hook stops, or that its person takes back, loses the context that was printed for it, and nothing
says so; the transcript has only what went in.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable

import trio

from fleettrio.api.hooks.delivery import Handing
from fleettrio.errors import FleetTrioError
from fleettrio.ids import Gid
from fleettrio.observe import get_logger
from fleettrio.transports.session_files import read_tail

__all__ = ("Evidence", "run_evidence")

WAITING = 256
BOUND_S = 30.0
"""Evidence that comes late still counts; later than that the next hook tells."""
LOOK_S = 0.25
TAIL = 1024 * 1024
"""Bytes at the end of a transcript that are looked at."""

log = get_logger("hooks")


@dataclasses.dataclass(slots=True)
class _Search:
    gid: Gid
    path: str
    nonces: set[str]
    turn: str
    until: float


class Evidence:
    """What is looked for. Full, it takes nothing more: then the next hook tells."""

    def __init__(self, handing: Handing) -> None:
        self.handing = handing
        self._searches: list[_Search] = []
        self._added = trio.Event()

    def look_for(self, gid: Gid, transcript: str, nonces: Iterable[str], turn: str) -> None:
        if len(self._searches) >= WAITING:
            log.warning("too many transcripts to look at", gid=gid)
            return
        self._searches.append(_Search(gid, transcript, set(nonces), turn, trio.current_time() + BOUND_S))
        self._added.set()

    async def wait(self) -> None:
        """Return once there is something to search for."""
        if not self._searches:
            self._added = trio.Event()
            await self._added.wait()

    async def search(self, gid: Gid | None = None) -> None:
        """Search the transcripts of all agents, or of one, and report what is found."""
        for search in [search for search in self._searches if gid in (None, search.gid)]:
            found = await trio.to_thread.run_sync(_find, search.path, frozenset(search.nonces))
            search.nonces -= found
            try:
                await self.handing.seen(search.gid, nonces=found, turn=search.turn)
            except FleetTrioError as problem:
                log.error("evidence not taken", gid=search.gid, reason=str(problem))
        now = trio.current_time()
        self._searches = [search for search in self._searches if search.nonces and search.until > now]


async def run_evidence(evidence: Evidence, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
    """Look until cancelled; while nothing is looked for, sleep. Cancelled, nothing is lost: other evidence may come."""
    task_status.started()
    while True:
        await evidence.wait()
        await evidence.search()
        await trio.sleep(LOOK_S)


def _find(path: str, nonces: frozenset[str]) -> set[str]:
    """Return the nonces that the end of a Claude Code or Codex transcript records as model input."""
    lines = read_tail(path, TAIL).split(b"\n")
    inputs = [line for line in lines if b"hook_additional_context" in line or b'"type":"response_item"' in line]
    return {nonce for nonce in nonces if any(nonce.encode() in line for line in inputs)}
