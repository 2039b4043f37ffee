"""The baseline peer really encrypts, verifies, deduplicates and stores, and commits before anything leaves it."""

import contextlib
import pathlib
import sqlite3
from collections.abc import Callable, Iterator

import pytest

from benchmarks.peers import baseline_endpoint
from benchmarks.peers.baseline_endpoint import Endpoint

Open = Callable[[str, str], Endpoint]


@pytest.fixture
def endpoint(tmp_path: pathlib.Path) -> Iterator[Open]:
    with contextlib.ExitStack() as stack:

        def open_endpoint(name: str, other: str) -> Endpoint:
            opened = Endpoint(tmp_path / f"{name}.db", name, other)
            stack.callback(opened.db.close)
            return opened

        yield open_endpoint


def committed(store: pathlib.Path, query: str) -> list[object]:
    """Read through a second connection, which sees only committed rows."""
    with contextlib.closing(sqlite3.connect(store)) as connection:
        return [value for (value,) in connection.execute(query)]


def sent(sender: Endpoint, *bodies: bytes) -> list[baseline_endpoint.Envelope]:
    for body in bodies:
        sender.send(body)
    return sender.commit()


def delivered(receiver: Endpoint, envelopes: list[baseline_endpoint.Envelope]) -> list[bytes]:
    bodies: list[bytes] = []
    receiver.receive(envelopes, bodies.append)
    return bodies


def test_each_step_is_committed_before_the_next(endpoint: Open, tmp_path: pathlib.Path) -> None:
    a, b = endpoint("a", "b"), endpoint("b", "a")
    assert [side.db.execute("PRAGMA synchronous").fetchone() for side in (a, b)] == [(2,), (2,)]
    messages = sent(a, b"one", b"two")
    assert committed(tmp_path / "a.db", "SELECT done FROM outbox") == [0, 0]
    assert committed(tmp_path / "a.db", "SELECT body FROM sent") == [b"one", b"two"]
    assert len({message.signature for message in messages}) == 2

    on_disk = []
    b.receive(messages, lambda _body: on_disk.append(committed(tmp_path / "b.db", "SELECT body FROM content")))
    assert on_disk == [[b"one", b"two"]] * 2
    (receipt,) = b.commit()
    assert committed(tmp_path / "b.db", "SELECT done FROM inbox") == [1, 1]

    assert delivered(a, [receipt]) == []
    assert a.commit() == []
    assert committed(tmp_path / "a.db", "SELECT done FROM outbox") == [1, 1]
    assert a.receipted == 2


def test_message_and_receipt_are_encrypted(endpoint):
    a, b = endpoint("a", "b"), endpoint("b", "a")
    (message,) = sent(a, b"the secret text")
    assert b"secret" not in b"".join(message)
    assert delivered(b, [message]) == [b"the secret text"]
    (receipt,) = b.commit()
    (msg_id,) = a.db.execute("SELECT id FROM outbox").fetchone()
    assert msg_id not in receipt.body


def test_commits_do_not_have_to_grow_the_log(endpoint: Open, tmp_path: pathlib.Path) -> None:
    a, log = endpoint("a", "b"), tmp_path / "a.db-wal"
    size = log.stat().st_size
    sent(a, *[b"one"] * 100)
    assert log.stat().st_size == size > 16 * 2**20


@pytest.mark.parametrize("field", ["header", "signature", "body"])
def test_altered_message_or_receipt_is_rejected(endpoint: Open, tmp_path: pathlib.Path, field: str) -> None:
    def altered(envelope: baseline_endpoint.Envelope) -> baseline_endpoint.Envelope:
        value = getattr(envelope, field)
        return envelope._replace(**{field: value[:-1] + bytes([value[-1] ^ 1])})

    a, b = endpoint("a", "b"), endpoint("b", "a")
    first, second = sent(a, b"one", b"two")
    assert delivered(b, [altered(first), second]) == [b"two"]
    (receipt,) = b.commit()
    assert committed(tmp_path / "b.db", "SELECT body FROM content") == [b"two"]
    delivered(a, [altered(receipt)])
    assert (b.rejected, a.rejected, a.receipted) == (1, 1, 0)


def test_wrong_signer_wrong_recipient_and_expiry_are_rejected(endpoint: Open, monkeypatch: pytest.MonkeyPatch) -> None:
    messages = sent(endpoint("c", "b"), b"signer") + sent(endpoint("a", "c"), b"recipient")
    monkeypatch.setattr(baseline_endpoint, "LIFETIME_S", -1)
    messages += sent(endpoint("a", "b"), b"expired")
    b = endpoint("b", "a")
    assert delivered(b, messages) == []
    assert (b.rejected, b.commit()) == (3, [])


def test_duplicate_is_receipted_but_not_delivered_even_after_a_restart(endpoint: Open) -> None:
    a, b = endpoint("a", "b"), endpoint("b", "a")
    messages = sent(a, b"one")
    assert delivered(b, messages * 2) == [b"one"]
    lost = b.commit()
    restarted = endpoint("b", "a")
    assert delivered(restarted, messages + sent(a, b"two")) == [b"two"]
    delivered(a, restarted.commit())
    assert a.receipted == 2
    delivered(a, lost)
    assert a.receipted == 2
