"""Pack a run's results for `review`."""

import bisect
from collections.abc import Callable, Iterator
from pathlib import Path

import msgspec

from fleettrio._util.phrases import name_list
from fleettrio._util.sizes import format_size
from fleettrio._util.transfers import FileError
from fleettrio.runs.git.repository import Repository
from fleettrio.runs.host import views
from fleettrio.runs.host.store import RunStore
from fleettrio.runs.model.records import now_ms
from fleettrio.schema.runs import PackedRun, PackRun

_Refs = dict[str, str]


def pack(store: RunStore, params: PackRun, path: Path, limit: int, piece: int) -> tuple[PackedRun, int | None]:
    """Write the download. Also return the run's revision if it has finished and nothing was omitted."""
    with store.transaction(writes=False):
        run = store.run()
        refs = views.refs(store)

    def write(chosen: _Refs) -> bool:
        with path.open("wb") as file:
            file.write(msgspec.json.encode(chosen))
            try:
                Repository(store.folder).pack([*chosen.values()], params.have, file, limit, thin=not params.is_partial)
            except FileError as error:
                if error.reason != "files-oversize":
                    raise
                return False
        return True

    try:
        chosen = next(filter(write, _choices(refs, write)))
    except BaseException:
        path.unlink(missing_ok=True)  # it may have filled the disk
        raise
    packed = PackedRun(path.stat().st_size, piece, len(msgspec.json.encode(chosen)))
    if omitted := [ref for ref in refs if ref not in chosen]:
        packed.omitted.append(
            f"not fetched, because of the host's `[files] message_bytes` of {format_size(limit)}: {name_list(omitted)}"
            f"; review again, or use `git fetch` with {store.folder / 'repo.git'} on the host, and the refspec "
            f"{refs[omitted[0]]}:{omitted[0]}"
        )
    return packed, run.revision if run.state == "finished" and not omitted else None


def _choices(refs: _Refs, fits: Callable[[_Refs], bool]) -> Iterator[_Refs]:
    """Yield ever fewer refs, so that one task's large file does not hold back the rest, and each fetch gets more."""
    yield refs
    refs = {ref: commit for ref, commit in refs.items() if fits({ref: commit})}
    yield refs
    ordered = sorted(refs.items(), key=lambda item: not item[0].startswith("refs/heads/"))
    count = bisect.bisect_left(range(len(ordered)), True, key=lambda last: not fits(dict(ordered[: last + 1])))
    yield dict(ordered[:count])
    yield {}


def note_fetched(store: RunStore, revision: int | None) -> None:
    with store.editing_run() as run:
        if run.revision == revision:
            run.fetched_at = now_ms()
