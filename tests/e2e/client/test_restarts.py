"""The Python client across daemon crashes, at the points where the result of a call is in doubt."""

import contextlib
import os
import socket
import threading
from pathlib import Path

import pytest

import fleettrio
from fleettrio._util.observe import FAILPOINT_EXIT, FAILPOINT_VARIABLE
from fleettrio.attachments import reading
from fleettrio.config.paths import resolve_paths
from fleettrio.schema import Inbox
from fleettrio.schema.claims import ListClaims
from fleettrio.schema.files import PIECE_BYTES
from fleettrio.testing.hosts import Host
from fleettrio.testing.waiting import BOUND_S
from tests.support.e2e import calls
from tests.support.e2e.clients import collect
from tests.support.e2e.responders import new_agent, responding


@pytest.fixture(params=["blocking", *(pytest.param(name, marks=pytest.mark.release) for name in ("asyncio", "trio"))])
def form(request):
    return request.param


def arm(host, failpoint):
    host.stop()
    host.up({FAILPOINT_VARIABLE: failpoint})


def restart_after_crash(host):
    assert host.wait_end() == FAILPOINT_EXIT
    host.up()


def sent_kinds(host, token):
    with host.client(token) as client:
        return [view.kind for view in client.call("inbox", Inbox(sent=True, all=True)).messages if not view.is_head]


@pytest.mark.parametrize("call", ["send", "broadcast", "reply", "request"])
def test_crash_between_commit_and_response_sends_once(host, form, background, connect, new_token, call):
    token, group = new_token(host), f"{form}-{call}"
    client, peer = connect(host, token), connect(host, groups=[group])
    job = peer.send(client.address, "job")
    arm(host, "R2-committed")
    future = background(
        {
            "send": lambda: client.send(peer.address, "once"),
            "broadcast": lambda: client.broadcast("once", group=group),
            "reply": lambda: client.reply(job.id, "once"),
            "request": lambda: client.request(peer.address, "once"),
        }[call]
    )
    restart_after_crash(host)
    message = peer.receive(BOUND_S)
    expected = message.reply("reply") if call == "request" else message
    assert future.result(BOUND_S).id == expected.id
    assert len(sent_kinds(host, token)) == 1
    assert peer.receive(0) is None


def listening(worker, sender):
    """Return the inbox of a worker that the daemon counts as listening for questions."""
    sender.send(worker.address, "job")
    inbox = worker.inbox()
    next(inbox).ack()
    return inbox


def test_question_in_a_crash_is_abandoned_and_not_asked_again(host, background, connect, new_token):
    token = new_token(host)
    asker, worker = connect(host, token), connect(host)
    arm(host, "R2-committed:2")
    listening(worker, asker)
    ask = background(asker.ask, worker.address, "which?")
    restart_after_crash(host)
    error = ask.exception(BOUND_S)
    assert (type(error), error.reason) in {(fleettrio.MessageFailed, reason) for reason in ("abandoned", "no-waiter")}
    assert sorted(sent_kinds(host, token)) == ["ASK", "SEND"]


def test_answer_in_a_crash_is_sent_once_and_both_sides_agree(host, background, connect, new_token):
    token = new_token(host)
    asker, worker = connect(host), connect(host, token)
    arm(host, "R2-committed:3")
    inbox = listening(worker, asker)
    ask = background(asker.ask, worker.address, "which?")
    answer = background(next(inbox).reply, "this one")
    restart_after_crash(host)
    if isinstance(answer.exception(BOUND_S), fleettrio.MessageFailed):  # the asker's wait had not begun
        assert (answer.exception().reason, ask.exception(BOUND_S).reason) == ("too-late", "no-body")
    else:  # the outcome is known only if the asker has read the answer before the call is repeated
        assert isinstance(answer.exception(), fleettrio.OutcomeUnknown | None)
        assert ask.result(BOUND_S).text == "this one"
    assert sent_kinds(host, token) == ["ANSWER"]


def test_worker_spans_a_restart(host, background, connect):
    sender, worker = connect(host), connect(host)
    ids = [sender.send(worker.address, f"job {number}").id for number in range(2)]
    inbox = worker.inbox()
    first, _ = next(inbox), next(inbox)
    host.kill()
    ack = background(first.ack)
    host.up()
    ack.result(BOUND_S)
    again = next(inbox)
    assert (again.id, again.redelivered) == (ids[1], True)
    again.ack()
    polling = background(next, inbox)
    host.kill()
    host.up()
    assert sender.send(worker.address, "job 3").id == polling.result(BOUND_S).id


def test_reconnection_is_bounded_and_says_whether_the_message_may_be_sent(host, connect, new_token):
    token = new_token(host)
    client, worker = connect(host, token, reconnect_s=0.2), connect(host)
    arm(host, "R2-committed")
    with pytest.raises(fleettrio.OutcomeUnknown) as unknown:
        client.send(worker.address, "once")
    assert host.wait_end() == FAILPOINT_EXIT
    for call in (lambda: client.send(worker.address, "never"), client.receive, lambda: connect(host, token)):
        with pytest.raises(fleettrio.DaemonMissing) as missing:
            call()
        assert missing.value.reason == "no-daemon"
    host.up()
    assert client.send(worker.address, "once", key=unknown.value.key).id == worker.receive(BOUND_S).id
    assert sent_kinds(host, token) == ["SEND"]


def test_request_times_out_with_its_id_while_the_daemon_is_down(host, background, connect):
    client, worker = connect(host), connect(host)
    request = background(client.request, worker.address, "ping", timeout_s=2)
    message = worker.receive(BOUND_S)
    worker.agents()  # the daemon may deliver a message just before it gives the sender its id
    host.kill()
    error = request.exception(BOUND_S)
    host.up()
    assert (type(error), error.id) == (fleettrio.ReplyTimeout, message.id)
    message.reply("pong")
    assert client.wait(error.id).text == "pong"


@contextlib.contextmanager
def crash_before_response(host: Host, home: Path, method: str):
    """Relay a socket in `home` to the daemon. Restart the daemon instead of relaying the first response to `method`."""
    front = Host(host.name, home)
    resolve_paths(front.env).run_dir.mkdir(parents=True, exist_ok=True)
    crashed = []

    def relay(listener):
        with contextlib.suppress(OSError):  # the listener is shut down
            while True:
                with listener.accept()[0] as client, socket.socket(socket.AF_UNIX) as daemon:
                    daemon.connect(str(host.paths.socket))
                    with client.makefile("rb") as requests, daemon.makefile("rb") as responses:
                        for request in requests:
                            daemon.sendall(request)
                            response = responses.readline()
                            if f'"method":"{method}"'.encode() in request and not crashed:
                                crashed.append(method)
                                host.kill()
                                host.up()
                                break
                            client.sendall(response)

    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(front.paths.socket))
        listener.listen()
        thread = threading.Thread(target=relay, args=(listener,), daemon=True)
        thread.start()
        yield front
        listener.shutdown(socket.SHUT_RDWR)
        thread.join(BOUND_S)
    assert crashed


@pytest.mark.parametrize("method", ["claim", "release"])
def test_claim_and_release_survive_a_lost_response(host, home, connect, new_token, method):
    def holders():
        with host.client() as operator:
            return [claim.holder for claim in operator.call("claims", ListClaims()).claims]

    with crash_before_response(host, home, method) as front, connect(front, new_token(host)) as client:
        with client.claim("work"):
            assert holders() == [client.address]
        assert holders() == []


def test_restart_between_results(host, new_token, connect):
    (name, worker), token = new_agent(host), new_token(host)
    with responding(host, worker) as received:
        results = connect(host, token).map(name, map(str, range(40)))
        first = next(results)
        host.kill()
        host.up()
        assert [reply.text for reply in (first, *collect(results))] == [*map(str, range(40))]
    assert (len(received), calls.inbox(host, token)) == (40, [])


def test_an_upload_starts_again_after_a_restart(host, connect, tmp_path, monkeypatch):
    log = tmp_path / "build.log"
    log.write_bytes(os.urandom(2 * PIECE_BYTES + 1))
    caller, worker = connect(host), connect(host)
    read, restarts = reading.Source.read, [host]

    def read_and_restart(source, offset):
        if offset and restarts:
            restarts.pop().kill()
            host.up()
        return read(source, offset)

    monkeypatch.setattr(reading.Source, "read", read_and_restart)
    caller.send(worker.address, attach=[log])
    assert worker.receive(BOUND_S).save_files(tmp_path / "saved")[0].read_bytes() == log.read_bytes()
    assert (restarts, worker.receive(0)) == ([], None)
