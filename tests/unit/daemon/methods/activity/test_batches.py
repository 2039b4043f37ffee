"""The bounds on the memory that recent batches take."""

import json

from fleettrio.daemon.methods.activity.batches import MAX_BATCHES, MAX_MESSAGES, Batches
from fleettrio.schema import Sent, SentStatus


def results(count):
    return [Sent(messages=[SentStatus("id", "gid", "queued", "", "", 0)])] * count


def test_batch_that_was_extended_longest_ago_is_forgotten():
    batches = Batches()
    for session in (*range(MAX_BATCHES), 0, MAX_BATCHES):
        batches.note("sender", f"s{session}", "", results(1))
    assert [batch.session for batch in batches.recent] == [f"s{n}" for n in (*range(2, MAX_BATCHES), 0, MAX_BATCHES)]
    assert json.loads(batches.recent[-2].ids_as_json) == ["id", "id"]


def test_endless_batch_continues_as_new_ones_and_the_oldest_are_forgotten():
    batches = Batches()
    for _ in range(7):
        batches.note("sender", "session", "job-1", results(MAX_MESSAGES // 2))
    assert [(batch.size, batch.session) for batch in batches.recent] == [
        (MAX_MESSAGES, ""),
        (MAX_MESSAGES // 2, "session"),
    ]


def test_senders_with_the_same_keys_have_separate_batches():
    batches = Batches()
    for sender in ("one", "two", "one"):
        batches.note(sender, "", "job-1", results(1))
    assert [(batch.sender, batch.size) for batch in batches.recent] == [("two", 1), ("one", 2)]
