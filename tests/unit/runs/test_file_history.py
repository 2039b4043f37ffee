"""Any change to a file can be undone alone, even next to another."""

import random

import pytest

from fleettrio.runs.audit.file_history import FileHistory, mark_of


def history_of(first, *versions, follow_ups=()):
    """Each version is that of the next task, with a letter for each line. `follow_ups` may amend task 1."""
    history = FileHistory([bytes([letter]) for letter in first.encode()])
    for n, version in enumerate(versions, 1):
        can_amend = (lambda hunk: hunk.n == 1) if n in follow_ups else None
        history.add(n, [bytes([letter]) for letter in version.encode()], can_amend)
    return history


def without(history, *numbers):
    return b"".join(history.without(hunk for hunk in history.hunks if hunk.n in numbers)).decode()


@pytest.mark.parametrize(
    ("versions", "undone", "expected"),
    [
        (("abc", "Abc", "Ac"), [2], "Abc"),
        (("abc", "Abc", "Ac"), [1], "ac"),
        (("abc", "aBc", "aXc"), [1], "abc"),
        (("ab", "abt", "ab"), [1, 2], "abt"),
    ],
    ids=["a removal beside an edit", "the edit", "an edit of an edit", "a test that came and went"],
)
def test_a_change_is_undone_alone(versions, undone, expected):
    assert without(history_of(*versions), *undone) == expected


def test_an_acceptance_keeps_its_lines_and_no_other():
    history = history_of("abc", "aBnc")
    assert not history.keep(1, [mark_of(b"-b"), mark_of(b"+X")])
    assert without(history, 1) == "abc"
    assert history.keep(1, [mark_of(b"-b"), mark_of(b"+B")])
    assert without(history, 1) == "aBc"


@pytest.mark.parametrize(("last", "left"), [("abc", []), ("ac", [b"-b"]), ("aXc", [b"-b", b"+X"]), ("abnc", [b"+n"])])
def test_a_follow_up_amends_the_edit_of_its_step(last, left):
    history = history_of("abc", "aBc", last, follow_ups=[2])
    assert [(hunk.n, hunk.signed()) for hunk in history.hunks] == [(1, left)]
    assert (without(history), without(history, 1)) == (last, "abc")


def test_undoing_nothing_gives_the_last_version_and_undoing_the_last_task_the_one_before():
    chance = random.Random(0)
    for _ in range(300):
        versions = ["".join(chance.choices("abcde", k=chance.randrange(8))) for _ in range(4)]
        history = history_of(*versions)
        assert (without(history), without(history, 3)) == (versions[3], versions[2])


@pytest.mark.parametrize(
    ("versions", "expected"),
    [
        (("abc", "ab", "Ab"), "Abc"),
        (("ab", "hab", "haB"), "aB"),
        (("ab", "abt", "abT"), "ab"),
        (("abc", "abct", "anbct"), "anbc"),
        (("ab", "abtu", "abtnu"), "ab"),
        (("abc", "habc", "habhc"), "abc"),
    ],
    ids=["a removal", "a helper", "a later test", "a line in a test", "a line in a later test", "a use of a helper"],
)
def test_the_found_version_gets_only_the_kept_hunks_that_fit(versions, expected):
    history = history_of(*versions)
    for hunk in history.hunks:
        hunk.is_kept = hunk.n == 2
    assert b"".join(history.before(history.hunks)).decode() == expected
