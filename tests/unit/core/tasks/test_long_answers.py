"""An automatic reply that exceeds a body limit travels as an attachment, or else its beginning arrives with a mark."""

import functools

import msgspec
import pytest

from fleettrio._util.answers import ANSWER_FILE, DEFAULT_BODY_BYTES, MIN_BODY_BYTES, has_omission
from fleettrio.config.settings import FilesSection
from fleettrio.core.model import events as ev
from fleettrio.core.model.outcome import Outcome, outcome_of
from fleettrio.core.model.rows import Answer, SentState, Source
from fleettrio.core.model.settings import Settings
from fleettrio.core.state.outcomes import REPLY_FAILED, Receipt, receipt_changes
from fleettrio.core.tasks.auto_reply import PROGRESS_HEADER
from fleettrio.wire.envelope import Kind
from fleettrio.wire.files import decode_files
from tests.support.core import builders
from tests.support.core.files import FileWorld
from tests.support.core.models import Model

LONG = "é".encode() * 150_000


class Scene:
    """A worker on beta is running the task of alpha's operator or, with `is_local`, of its own."""

    def __init__(self, folder, *, is_local=False):
        self.world = FileWorld(folder)
        alpha, self.beta, _ = self.world.hosts
        self.sender = self.beta if is_local else alpha
        self.worker = Model(self.world, self.beta, "worker")
        self.task = self.sender.send("worker@beta")
        self.worker.take()

    def answer(self, text):
        self.worker.end(text)
        self.world.pass_time(1)
        return self.reply()

    def reply(self):
        """Return the body of the reply and its files, as a client of the sender gets them."""
        sent, host = self.sender.sent(self.task), self.sender
        assert outcome_of(sent) is Outcome.ANSWERED
        assert host.drain("human") == [sent.answered_by]
        files = decode_files(host.row(sent.answered_by, "human").files)
        found = {name: host.blobs.read(("beta", content), 0, content.size) for name, content in files}
        return host.bodies[sent.answered_by, host.gid("human")], found

    def restart(self, host):
        host.start()
        host.open()
        self.world.pass_time(5)


def assert_beginning(body, text, limit):
    kept = body.partition(b"\n\n[incomplete: ")[0]
    assert (has_omission(body), text.startswith(kept)) == (True, True)
    assert limit - 2 < len(body) <= limit


@pytest.mark.parametrize("is_local", [False, True])
def test_a_long_answer_is_attached(tmp_path, is_local):
    body, files = Scene(tmp_path, is_local=is_local).answer(LONG)
    assert_beginning(body, LONG, DEFAULT_BODY_BYTES)
    assert files == {ANSWER_FILE: LONG}


@pytest.mark.parametrize("excess", [0, 2])
def test_the_recipients_lower_limit_counts(tmp_path, monkeypatch, excess):
    scene, text = Scene(tmp_path), LONG[: 2_000 + excess]
    monkeypatch.setattr(builders, "Settings", functools.partial(Settings, body_limit=2_000))
    scene.restart(scene.sender)
    body, files = scene.answer(text)
    assert (body == text, len(body) <= 2_000, files) == (not excess, True, {ANSWER_FILE: text} if excess else {})


def test_an_explicit_reply_above_the_recipients_limit_is_refused_while_the_agent_can_act(tmp_path, monkeypatch):
    scene = Scene(tmp_path)
    monkeypatch.setattr(builders, "Settings", functools.partial(Settings, body_limit=2_000))
    scene.restart(scene.sender)
    scene.beta.reply(scene.task, "worker", b"x" * 2_001)
    assert builders.summarise(scene.beta.last) == ["fail 2 oversize"]
    scene.beta.reply(scene.task, "worker", b"x" * 2_000)
    scene.world.pass_time(1)
    assert scene.reply() == (b"x" * 2_000, {})


def test_the_file_has_the_progress_too(tmp_path):
    scene = Scene(tmp_path)
    scene.worker.start("research")
    scene.worker.end(LONG)
    scene.worker.notified("research")
    body, files = scene.answer(b"see above")
    assert files == {ANSWER_FILE: b"see above" + PROGRESS_HEADER + LONG}
    assert_beginning(body, files[ANSWER_FILE], DEFAULT_BODY_BYTES)


@pytest.mark.parametrize(("full", "is_local"), [("sender", False), ("beta", False), ("beta", True)])
@pytest.mark.parametrize("limit", ["message_bytes", "store_bytes"])
def test_the_beginning_arrives_if_a_host_has_no_room(tmp_path, full, is_local, limit):
    scene = Scene(tmp_path, is_local=is_local)
    getattr(scene, full).blobs.limits = FilesSection(**{limit: 100_000})
    call = scene.sender.await_answer(scene.task)
    scene.worker.end(LONG)
    scene.world.pass_time(5)
    reply = scene.sender.sent(scene.task).answered_by, scene.sender.gid("human")
    assert scene.sender.results[call].answers == (reply,)
    assert_beginning(scene.sender.bodies[reply], LONG, DEFAULT_BODY_BYTES)
    assert (scene.sender.ledger[reply].files, scene.sender.partial_files()) == (b"", [])
    assert scene.world.count(Kind.REPLY) == (not is_local)


def reject(scene, reply, reason):
    receipt = Receipt(*reply.key, reply.leaf, "failed", reason, "", "", scene.world.clock.wall)
    gateway, now = scene.beta.gateway, scene.world.clock.now
    scene.beta.perform(gateway.settle(gateway.outbox.apply_receipt(reply, receipt, Source.PEER, now), now))
    scene.world.settle()


def sent_replies(scene):
    return [row for row in scene.beta.outbox.values() if row.re == scene.task]


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize(
    ("text", "reason"),
    [(LONG, "files-quota"), (LONG[:5_000], "refused: malformed at alpha"), (LONG[:5_000], "broker-rejected")],
    ids=["file", "size", "broker"],
)
def test_a_rejected_reply_is_followed_by_its_beginning(tmp_path, text, reason, restarts):
    scene = Scene(tmp_path)
    scene.world.lose_kind(Kind.REPLY, Kind.CHUNK, Kind.QUERY)
    scene.worker.end(text)
    if restarts:
        scene.restart(scene.beta)
    scene.world.lose_kind()
    reject(scene, *sent_replies(scene), reason)
    body, files = scene.reply()
    assert (has_omission(body), body.startswith(text[:50]), len(body) <= MIN_BODY_BYTES, files) == (
        True,
        True,
        True,
        {},
    )
    assert restarts or body.startswith(text[:800])


def test_the_beginning_is_sent_only_once(tmp_path):
    scene = Scene(tmp_path)
    scene.world.lose_kind(Kind.REPLY)
    scene.worker.end(LONG[:5_000])
    for _ in range(2):
        reject(scene, sent_replies(scene)[-1], "refused: malformed at alpha")
    assert [row.state for row in sent_replies(scene)] == [SentState.FAILED] * 2


def test_a_long_answer_outlasts_a_failed_commit(tmp_path):
    scene = Scene(tmp_path)
    scene.beta.store_broken = True
    scene.worker.end(LONG)
    scene.beta.store_broken = False
    scene.beta.run(ev.StoreRecovered())
    scene.beta.open()
    scene.world.pass_time(5)
    assert scene.reply()[1] == {ANSWER_FILE: LONG}


def test_a_receipt_keeps_the_failure_of_a_reply_that_overtook_it(tmp_path):
    scene = Scene(tmp_path)
    ended = {"state": SentState.CONFIRMED, "said_by": Source.NONE, "answer": Answer.ENDED, "reason": REPLY_FAILED}
    row = msgspec.structs.replace(scene.sender.sent(scene.task), **ended)
    changes = receipt_changes(row, Receipt(*row.key, row.leaf, "drained", "", "", "", row.at), Source.PEER)
    assert (changes["state"], changes["reason"]) == (SentState.DRAINED, REPLY_FAILED)
