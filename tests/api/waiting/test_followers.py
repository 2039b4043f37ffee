"""Every follower gets the same result for a message's id or key."""

import functools
from concurrent.futures import ThreadPoolExecutor

import pytest

from fleettrio.errors import FAILED
from tests.api.waiting.cases import BY_ID, BY_KEY, CASES, answer, answer_and_read, check, offering

RELEASE_CASES = {"only-a-file", "failed-turn", "pool", "claim", "scheduled-answered", "scheduled-cancelled"}
"""CI runs these for the senders, and similar cases for the followers."""


@pytest.mark.parametrize(
    "case",
    [
        pytest.param(case, id=name, marks=pytest.mark.release if name in RELEASE_CASES else ())
        for name, case in CASES.items()
    ],
)
def test_followers(stage, case):
    """A follower acknowledges an unread reply, so the next one then needs a new message."""
    scene = None
    has_unread_reply = case.result[2] and case.act is not answer_and_read
    for name, wait in offering(BY_KEY | BY_ID, case).items():
        if scene is None or has_unread_reply:
            scene = stage(case)
            scene.send()
            case.act(scene)
            scene.reach(case.result[1])
        check(scene, case, wait(scene), name)


@pytest.mark.parametrize("name", BY_ID)
def test_unknown_id(stage, name):
    scene = stage(CASES["answered"])
    scene.ids = ["f" * 8]
    assert BY_ID[name](scene) == (FAILED, "no-such-message", [])


def test_wait_does_not_block_for_the_copies_that_lost(stage):
    scene = stage(CASES["claim"])
    scene.send()
    answer_and_read(scene)
    with scene.alpha.client(scene.lead) as client:
        waited = client.call("wait", {"ids": scene.ids, "limit_s": 50}, 45)
    assert (waited.answers, [reply.body for reply in waited.stored], 0 in waited.finished) == ([], [b"done"], True)


def test_repeated_command_prints_the_same_bytes(stage):
    scene = stage(CASES["answered"])
    run = functools.partial(scene.alpha.ok, "send", scene.to, "job", "--key", scene.worker_name, "--wait")
    with ThreadPoolExecutor(1) as thread:
        first = thread.submit(run)
        answer(scene)
        assert [first.result().out, run().out, run("--timeout", "0").out] == [b"done"] * 3
