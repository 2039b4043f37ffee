"""Transfers between real cores and real folders, with small limits."""

import errno

import msgspec
import pytest

from fleettrio.config.settings import FilesSection
from fleettrio.core.files import receiving, sending
from fleettrio.core.fleet.link import ForControl
from fleettrio.core.model import actions as do
from fleettrio.core.model import events as ev
from fleettrio.core.model.envelopes import control
from fleettrio.daemon.store.files import blobs
from fleettrio.wire.envelope import Kind
from fleettrio.wire.files import CHUNK_BYTES, AttachedFile, ChunkRange, Content, NoFiles, Want, encode_files
from fleettrio.wire.kinds import longest_lifetime_ms
from tests.support.core.builders import TRACE, fleet_of
from tests.support.core.files import FileWorld, content_of, is_chunk, some_bytes

WINDOW = 4
SMALL, LARGE = some_bytes(2 * CHUNK_BYTES + 5), some_bytes(9 * CHUNK_BYTES + 1, seed=1)


@pytest.fixture
def world(tmp_path, monkeypatch):
    monkeypatch.setattr(receiving, "WINDOW_CHUNKS", WINDOW)
    for module in (receiving, sending, blobs):
        monkeypatch.setattr(module, "PUSH_BYTES", WINDOW * CHUNK_BYTES)
    return FileWorld(tmp_path)


def send(world, *files, to="lead@beta", **fields):
    alpha = world.hosts[0]
    msg_id = alpha.send(to, **{"files": alpha.attach(*files) if files else None, **fields})
    world.settle()
    return msg_id


def send_control(world, host, kind, to, body):
    envelope = control(host.gateway.settings.me, kind, to, trace_id=TRACE, now=world.clock.now)
    host.perform([host.gateway.links.publish(ForControl(), envelope, body.to_bytes())])
    world.settle()


def restart(world, host):
    world.clock.advance(1)
    host.start()
    host.open()
    world.settle()


@pytest.mark.parametrize("files", [(b"",), (b"x",), (SMALL, b"", SMALL), (LARGE, SMALL)], ids=len)
def test_files_arrive_with_each_chunk_sent_once(world, files):
    alpha, beta, _ = world.hosts
    msg_id = send(world, *files)
    assert beta.drain("lead") == [msg_id]
    assert [beta.file("alpha", data) for data in files] == list(files)
    assert world.count(Kind.CHUNK) == sum(content_of(data).chunk_count for data in set(files))
    assert alpha.sent(msg_id).files_sent


def test_small_files_need_no_request_and_may_precede_their_message(world):
    alpha, beta, _ = world.hosts
    world.lose_kind(Kind.SEND, Kind.CHUNK, Kind.WANT)
    msg_id = send(world, SMALL)
    assert alpha.sent(msg_id).files_sent
    for parsed in [*reversed(world.lost)]:
        beta.receive(parsed)
    assert beta.drain("lead") == [msg_id]


def test_local_files_are_not_transferred(world):
    msg_id = send(world, LARGE, to="lead@alpha")
    assert world.hosts[0].drain("lead") == [msg_id]
    assert world.count(Kind.CHUNK) == 0


def test_a_message_and_later_ones_from_its_sender_wait_for_a_lost_chunk(world):
    _, beta, gamma = world.hosts
    world.lose = lambda publish: is_chunk(publish, 1)
    first, second, unrelated = send(world, SMALL), send(world), gamma.send("lead@beta")
    world.settle()
    assert beta.drain("lead") == [unrelated]
    assert beta.gateway.files.progress(beta.row(first, "lead")) == (CHUNK_BYTES + 5, len(SMALL))
    world.lose_kind()
    world.pass_time(35)
    assert beta.drain("lead") == [first, second]
    assert world.count(Kind.CHUNK) == 4


def test_a_reply_reaches_a_waiting_call_only_with_its_files(world):
    alpha, beta, _ = world.hosts
    task = send(world, sender="lead")
    beta.drain("lead")
    call = alpha.await_answer(task, "lead")
    world.lose_kind(Kind.CHUNK)
    reply = beta.reply(task, "lead", files=beta.attach(SMALL))
    world.settle()
    assert call not in alpha.results
    assert alpha.sent(task).answered_by is None
    for parsed in world.lost:
        alpha.receive(parsed)
    assert [msg_id for msg_id, _ in alpha.results[call].answers] == [reply]


@pytest.mark.parametrize("restarted", [0, 1], ids=["sender", "recipient"])
def test_a_restart_resumes_the_transfer(world, restarted):
    world.lose = lambda publish: is_chunk(publish, *range(5, 10))
    msg_id = send(world, LARGE)
    world.lose_kind()
    world.clock.advance(sending.REPEAT_S)
    restart(world, world.hosts[restarted])
    world.pass_time(5)
    assert world.hosts[1].drain("lead") == [msg_id]
    assert world.count(Kind.CHUNK) <= 10 + WINDOW


def test_a_restart_repeats_an_unfinished_push_but_not_a_finished_one(world):
    alpha, beta, _ = world.hosts
    beta.run(ev.SessionClosed(1, "closed"))
    alpha.send("lead@beta", files=alpha.attach(SMALL))
    world.route(alpha, *alpha.pop_publishes())
    for _ in range(2):
        restart(world, alpha)
        assert world.count(Kind.CHUNK) == 3


def test_a_lost_link_delays_a_push(world):
    alpha, beta, _ = world.hosts
    msg_id = alpha.send("lead@beta", files=alpha.attach(SMALL))
    world.route(alpha, *alpha.pop_publishes())
    alpha.pop_publishes()
    alpha.run(ev.SessionClosed(1, "closed"))
    assert not alpha.sent(msg_id).files_sent
    alpha.open()
    world.lose_kind(Kind.WANT)
    world.pass_time(2)
    assert beta.drain("lead") == [msg_id]


def test_pushes_stop_at_the_limit_and_continue_as_files_are_completed(world):
    _, beta, _ = world.hosts
    world.lose_kind(Kind.CHUNK)
    sent = [send(world, some_bytes(3 * CHUNK_BYTES, seed)) for seed in range(3)]
    assert world.count(Kind.CHUNK) == 3
    world.lose_kind()
    for parsed in world.lost:
        beta.receive(parsed)
    world.settle()
    assert beta.drain("lead") == sent
    assert world.count(Kind.CHUNK) == 9


@pytest.mark.parametrize("restarts", [False, True])
def test_a_message_that_stays_unread_after_its_expiry_leaves_no_transfer(world, restarts):
    alpha, beta, _ = world.hosts
    world.lose_kind(Kind.WANT)
    lifetime_ms = longest_lifetime_ms(Kind.SEND)
    unread = send(world, SMALL, to="human@beta", expires_in_ms=lifetime_ms)
    world.pass_time(30)
    if restarts:
        restart(world, alpha)
    world.clock.advance(lifetime_ms / 1_000)
    world.pass_time(60)
    assert alpha.sent(unread).state == "held"
    assert alpha.gateway.files.sender._transfers == {}
    later = send(world, some_bytes(3 * CHUNK_BYTES, seed=2))
    assert (beta.drain("lead"), beta.drain("human")) == ([later], [unread])


def test_one_file_for_two_agents_of_a_host_is_sent_once(world):
    alpha, beta, _ = world.hosts
    alpha.send("lead@beta", "other@beta", files=alpha.attach(b"x" * 100))
    world.settle()
    assert len(beta.drain("lead")) == len(beta.drain("other")) == world.count(Kind.CHUNK) == 1


def test_requests_back_off_and_pause_while_the_sender_is_offline(world):
    alpha, _, _ = world.hosts
    world.lose_kind(Kind.WANT)
    send(world, LARGE)
    world.pass_time(100)
    assert world.count(Kind.WANT) == 3
    alpha.run(ev.SessionClosed(1, "closed"))
    world.pass_time(1000)
    assert world.count(Kind.WANT) == 4


def test_a_recall_deletes_partial_files_and_frees_the_queue(world):
    alpha, beta, _ = world.hosts
    world.lose = lambda publish: is_chunk(publish, 9)
    first, second = send(world, LARGE), send(world)
    assert beta.pull("lead", wait=True) is None
    assert beta.partial_files()
    alpha.cancel(first)
    world.pass_time(2)
    assert (alpha.sent_state(first), beta.state(second, "lead")) == ("recalled", "offered")
    assert not beta.partial_files()
    assert not beta.blobs.usage.total()
    world.lose_kind()
    assert beta.state(send(world, LARGE, to="other@beta"), "other") == "waiting"
    assert beta.file("alpha", LARGE) == LARGE


def test_a_revocation_deletes_partial_files(world):
    _, beta, _ = world.hosts
    world.lose = lambda publish: is_chunk(publish, 9)
    msg_id = send(world, LARGE)
    beta.trust(fleet_of(("alpha", "beta", "gamma"), revoked=("alpha",), rev=2))
    assert beta.state(msg_id, "lead") == "failed(revoked)"
    assert not beta.partial_files()


@pytest.mark.parametrize("data", [SMALL, LARGE], ids=["pushed", "requested"])
@pytest.mark.parametrize(
    ("damage", "reason"),
    [
        (lambda path: path.unlink(), "file-missing"),
        (lambda path: path.write_bytes(b"short"), "file-missing"),
        (lambda path: path.write_bytes(path.read_bytes()[::-1]), "file-corrupt"),
    ],
    ids=["deleted", "truncated", "altered"],
)
def test_a_damaged_copy_at_the_sender_fails_the_message(world, data, damage, reason):
    alpha, beta, _ = world.hosts
    files = alpha.attach(data)
    damage(*(alpha.folder / "sent").iterdir())
    msg_id = send(world, files=files)
    world.pass_time(3)
    assert alpha.sent_state(msg_id) == f"failed({reason})"
    assert not beta.partial_files()


def test_an_empty_file_with_a_false_hash_is_corrupt(world):
    msg_id = send(world, files=encode_files([AttachedFile("a", Content(bytes(32), 0))]))
    assert world.hosts[0].sent_state(msg_id) == "failed(file-corrupt)"


def test_naming_the_hash_of_another_hosts_file_does_not_attach_it(world):
    _, _, gamma = world.hosts
    send(world, SMALL)
    msg_id = gamma.send("other@beta", files=encode_files([AttachedFile("a", content_of(SMALL))]))
    world.pass_time(4)
    assert gamma.sent_state(msg_id) == "failed(file-missing)"


def test_only_the_two_hosts_of_a_message_affect_its_transfer(world):
    _, beta, gamma = world.hosts
    world.lose = lambda publish: publish.envelope.kind == Kind.WANT and publish.envelope.host == "beta"
    key = {"msg_id": send(world, LARGE), "gid": beta.gid("lead")}
    send_control(
        world, gamma, Kind.WANT, "alpha", Want(**key, received=0, ranges=(ChunkRange(file=0, first=0, count=1),))
    )
    send_control(world, gamma, Kind.NO_FILES, "beta", NoFiles(**key, reason="file-missing"))
    assert (world.count(Kind.CHUNK), beta.state(key["msg_id"], "lead")) == (0, "waiting")


@pytest.mark.parametrize("wanted", [(1, 0, 1), (0, 9, 2), (0, 0, 2**53)])
def test_a_request_beyond_the_files_is_refused(world, wanted):
    alpha, beta, _ = world.hosts
    world.lose_kind(Kind.WANT)
    msg_id = send(world, LARGE)
    world.lose_kind()
    ranges = (ChunkRange(**dict(zip(("file", "first", "count"), wanted, strict=True))),)
    send_control(world, beta, Kind.WANT, "alpha", Want(msg_id=msg_id, gid=beta.gid("lead"), received=0, ranges=ranges))
    assert (alpha.gateway.refusal_counts["malformed"], world.count(Kind.CHUNK)) == (1, 0)


def test_an_invalid_name_is_refused_without_being_quoted(world):
    alpha, beta, _ = world.hosts
    alpha.send("lead@beta", files=alpha.attach(b"x"))
    (publish,) = alpha.pop_publishes()
    envelope = msgspec.structs.replace(publish.envelope, files=publish.envelope.files.replace(b"file0", b"../up"))
    beta.receive(alpha.seal(envelope, publish.body, (beta.signer.public_key,)))
    (refusal,) = beta.pop_publishes()
    assert beta.gateway.refusal_counts["invalid-files"] == 1
    assert b"../up" not in refusal.body


def test_attachments_are_refused_unless_they_are_sealed(world):
    alpha, beta, _ = world.hosts
    world.lose_kind(Kind.SEND, Kind.CHUNK)
    send(world, b"x")
    for publish in world.published[-2:]:
        beta.receive(alpha.sign(msgspec.structs.replace(publish.envelope, msg_id=alpha.new_id()), publish.body))
    assert beta.gateway.refusal_counts["malformed"] == 2


@pytest.mark.parametrize("limits", [FilesSection(message_bytes=100), FilesSection(store_bytes=len(SMALL) + 1)])
def test_a_message_over_the_recipients_limits_fails(world, limits):
    alpha, beta, _ = world.hosts
    beta.blobs.limits = limits
    assert alpha.sent_state(send(world, SMALL)) == "failed(files-quota)"
    assert not list(beta.folder.rglob("*"))


def test_a_write_error_holds_the_message_until_it_clears(world, monkeypatch):
    _, beta, _ = world.hosts

    def fail(*_):
        raise OSError(errno.ENOSPC, "full")

    with monkeypatch.context() as patch:
        patch.setattr(blobs, "write_chunks", fail)
        msg_id = send(world, SMALL)
        world.pass_time(5)
        assert beta.gateway.components.hold_reports.reason(beta.row(msg_id, "lead"), world.clock.now)[0] == "not-ready"
    world.pass_time(35)
    assert beta.drain("lead") == [msg_id]


def test_a_chunk_without_a_route_is_requested_again(world):
    alpha, beta, _ = world.hosts
    owner = beta.owner
    beta.owner = lambda envelope: None if envelope.kind == Kind.CHUNK else owner(envelope)
    msg_id = send(world, SMALL)
    assert beta.state(msg_id, "lead") == "waiting"
    world.pass_time(3)
    assert not alpha.sent_state(msg_id).startswith("failed")
    beta.owner = owner
    world.pass_time(30)
    assert beta.drain("lead") == [msg_id]


def test_a_store_failure_does_not_stall_a_transfer(world):
    _, beta, _ = world.hosts
    world.lose_kind(Kind.CHUNK)
    msg_id = send(world, SMALL)
    beta.store_broken = True
    for parsed in world.lost:
        beta.receive(parsed)
    beta.store_broken = False
    beta.run(ev.StoreRecovered())
    assert beta.drain("lead") == [msg_id]


def test_a_key_and_the_loop_guard_tell_messages_apart_by_their_files(world):
    alpha, beta, _ = world.hosts
    sent = [send(world, bytes([n]), sender="lead", body=b"see the log", key=f"k{n}") for n in range(4)]
    assert beta.drain("lead") == sent
    for data, reasons in ((b"\0", []), (b"other", ["key-conflict"])):
        send(world, data, sender="lead", body=b"see the log", key="k0")
        assert [action.reason for action in alpha.last if isinstance(action, do.Fail)] == reasons


@pytest.mark.parametrize(("lost", "host"), [((Kind.CHUNK,), "beta"), ((), "alpha")], ids=["transferring", "complete"])
def test_a_pool_task_is_withdrawn_only_once_its_files_have_arrived(world, lost, host):
    alpha, _, _ = world.hosts
    world.lose_kind(*lost)
    msg_id = alpha.send("lead@beta", "other@alpha", any=True, files=alpha.attach(LARGE))
    assert alpha.gateway.outbox.tasks[msg_id].to_host == "beta"
    alpha.pull("other", wait=True)
    world.pass_time(6)
    assert alpha.gateway.outbox.tasks[msg_id].to_host == host
