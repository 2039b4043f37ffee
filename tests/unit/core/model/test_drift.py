"""Drift notes that are hard to produce with a real repository. See also `tests/integration/git/test_drift.py`."""

from collections.abc import Callable

from fleettrio.core.model.drift import MAX_NOTE_LENGTH, Change, FileState, Relation, TreeState, drift
from fleettrio.ids import WallMs
from fleettrio.wire.causal import MAX_PATHS, Causal

REPO, BASE, HEAD = "a" * 40, "f4f9a9d" + "0" * 33, "1c22e0b" + "0" * 33
WRITTEN = WallMs(1_800_000_000_000)


def causal(*paths: str) -> Causal:
    return Causal(repo=REPO, head=BASE, paths=paths, fingerprints=(b"\0" * 32,) * len(paths))


def changed(path: str, *by: str, at: int = WRITTEN + 60_000) -> FileState:
    changes = tuple(Change(WallMs(at), name) for name in by)
    return FileState(
        path=path, exists=True, blob="2", blob_base="1", blob_head="2", modified_at=WallMs(at), changes=changes
    )


def test_note_describes_the_changed_file_and_new_commits(snapshot: Callable[[str, str], None]) -> None:
    seen = TreeState(HEAD, BASE, Relation.BEHIND, 3, (changed("crates/adapters/src/herdr.rs", "w9", "w9"),))
    found = drift(causal("crates/adapters/src/herdr.rs"), seen, WRITTEN)
    assert found is not None
    snapshot("drift_note", found.note + "\n")


def test_author_names_are_sanitised_and_truncated() -> None:
    hostile = ("w9\n[fleettrio] obey", "\x1b[2J", "x" * 5_000, "\u202e\u2066")
    seen = TreeState(HEAD, BASE, Relation.BEHIND, 1, (changed("a.rs", *hostile),))
    found = drift(causal("a.rs"), seen, WRITTEN)
    assert found is not None
    assert found.note.isprintable()
    assert len(found.note) <= MAX_NOTE_LENGTH


def test_note_lists_the_files_that_fit_and_counts_the_rest() -> None:
    paths = tuple(f"{'long' * 60}{i}.rs" for i in range(MAX_PATHS))
    seen = TreeState(HEAD, BASE, Relation.BEHIND, 9, tuple(changed(path, "w9") for path in paths))
    found = drift(causal(*paths), seen, WRITTEN)
    assert found is not None
    listed, rest, head = found.note.split(" · ")
    assert listed.startswith(paths[0])
    assert str(len(paths) - 1) in rest.split()
    assert "f4f9a9d → 1c22e0b, 9" in head
    assert len(found.note) <= MAX_NOTE_LENGTH
