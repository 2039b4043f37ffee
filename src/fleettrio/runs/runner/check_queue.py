"""Let a host's set-ups and checks run in turn, also across runs, because tests share ports and environments.

Each place in the queue is an empty file, which its owner keeps locked. So a place ends with its runner, and needs no
free space. The names sort in the order of the queue.
"""

import contextlib
import fcntl
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

from fleettrio._util.files import locked

_RUNNING, _STARTING, _WAITING = range(3)
_FIRST_POLL_S = 0.01
_LAST_POLL_S = 0.25


class _Place(NamedTuple):
    rank: int
    number: int
    limit: int
    run: str

    @classmethod
    def parse(cls, name: str) -> _Place:
        rank, number, limit, run = name.split(" ", 3)
        return cls(int(rank), int(number), int(limit), run)

    def path(self, folder: Path) -> Path:
        return folder / " ".join(map(str, self))


@contextlib.contextmanager
def turn(folder: Path, run: str, limit: int, keep_waiting: Callable[[str], bool], *, is_first: bool) -> Iterator[bool]:
    """Wait for a turn, and yield whether it came. `keep_waiting` gets the name of the run that is ahead.

    At most `limit` turns overlap with this one, including itself. A run that `is_first` passes the others that wait.
    """
    with contextlib.ExitStack() as stack:
        with locked(folder):
            number = max((each.number for each in _places(folder)), default=0) + 1
            place = _Place(_STARTING if is_first else _WAITING, number, limit, run)
            fcntl.flock(stack.enter_context(place.path(folder).open("x")), fcntl.LOCK_EX)
        pause_s = _FIRST_POLL_S
        while (ahead := _try_to_run(folder, place)) and keep_waiting(ahead):
            time.sleep(pause_s)
            pause_s = min(pause_s * 1.2, _LAST_POLL_S)
        yield not ahead


def _try_to_run(folder: Path, place: _Place) -> str:
    """Mark a place as running, or return the run that it must wait for."""
    with locked(folder):
        ahead = [each for each in _places(folder) if each < place]
        if ahead and (ahead[-1].rank != _RUNNING or len(ahead) >= min(each.limit for each in (place, *ahead))):
            return ahead[0].run
        place.path(folder).rename(place._replace(rank=_RUNNING).path(folder))
        return ""


def _places(folder: Path) -> list[_Place]:
    """Return the queue, and remove the places that have ended."""
    places = []
    for path in folder.glob("[0-9] *"):
        with path.open() as file:
            try:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                places.append(_Place.parse(path.name))
            else:
                path.unlink()
    return sorted(places)
