"""`run` against a rendezvous process."""

import itertools
import os
import signal
import threading

import pytest

from fleettrio._util.files import list_names
from fleettrio.errors import FAILED
from fleettrio.testing.waiting import wait_until
from tests.support.rendezvous import response


def wait_for_messages(host, count):
    wait_until(f"{count} messages on {host.name}", lambda: len(host.bodies()) == count)


def wait_for_reason(courier, reason):
    wait_until(f"a warning with the reason {reason}", lambda: reason in courier.reasons())


def test_task_and_reply_cross_and_signals_stop_the_couriers(hosts, run):
    near, far = hosts
    spooled = near.spool()
    spooled.unlink()
    os.utime(spooled.parent, (0, 0))  # a spool that has long been idle
    couriers = [run(host) for host in hosts]
    wait_until("both are alive", lambda: all(host.root.alive.exists() for host in hosts))
    near.spool()
    wait_for_messages(far, 1)
    far.spool(destination="near/claude")
    wait_for_messages(near, 1)
    for host, courier, stop in zip(hosts, couriers, (signal.SIGTERM, signal.SIGINT), strict=True):
        courier.send_signal(stop)
        assert (courier.wait(60), courier.reasons(), host.root.alive.exists()) == (0, [], False)


def test_signal_interrupts_a_hanging_request(hosts, network, run):
    polled = threading.Event()
    network.respond = lambda request: polled.set() or [request.rfile.read()]
    courier = run(hosts[0])
    assert polled.wait(60)
    assert not hosts[0].root.alive.exists()
    courier.terminate()
    assert (courier.wait(60), courier.reasons()) == (0, [])


def test_second_run_is_refused_until_the_first_dies(hosts, run):
    near, _ = hosts
    first = run(near)
    wait_until("alive", near.root.alive.exists)
    assert run(near).wait(60) == FAILED
    assert near.root.alive.exists()
    near.json("push", "--again")
    first.kill()
    first.wait()
    near.root.alive.unlink()
    run(near)
    wait_until("alive again", near.root.alive.exists)


def test_backlogs_take_turns(hosts, network, run):
    near, far = hosts
    for _ in range(41):
        near.spool()
        far.spool(destination="near/claude")
    far.json("push")
    paths, network.offers_batches = [], False
    network.respond = lambda request: paths.append(request.path) or network.forward(request)
    run(near)
    wait_until("every push and ACK", lambda: sum("?" not in path for path in paths) == 82)
    turns = [
        len(list(turn)) for _, turn in itertools.groupby(path.endswith("/ack") for path in paths if "?" not in path)
    ]
    assert max(turns[:-1]) <= 20
    assert len(turns) >= 6


def test_rejected_message_is_neither_repeated_nor_blocking(hosts, network, run):
    near, _ = hosts
    rejected = []

    def reject_large(request):
        if len(request.body) < 5000:
            return network.forward(request)
        rejected.append(request)
        return [response(b"", 413)]

    network.respond = reject_large
    near.spool(b"x" * 5000)
    courier = run(near)
    for _ in range(3):
        path = near.spool()
        wait_until("the push", lambda path=path: not path.exists())
    assert (len(rejected), courier.reasons()) == (1, ["rejected"])


def test_failing_pushes_do_not_stop_polls(hosts, network, run):
    near, far = hosts
    near.spool()
    far.spool(destination="near/claude")
    far.json("push")
    network.respond = lambda request: [response(b"", 507)] if b"signature" in request.body else network.forward(request)
    courier = run(near)
    wait_until("alive", near.root.alive.exists)
    assert (near.bodies(), courier.reasons()) == ([b"hello\n"], ["store-full"])


def test_lost_ack_response_does_not_leave_the_transfer_uncertain(hosts, network, run):
    near, far = hosts
    near.spool()
    near.json("push")
    network.lose_once("/ack", "response")
    courier = run(far)
    wait_until("alive", far.root.alive.exists)
    assert (far.bodies(), list_names(far.root.uncertain), courier.reasons()) == ([b"hello\n"], [], ["unreachable"])


@pytest.mark.release
def test_rendezvous_killed_under_load_loses_nothing(server, hosts, run):
    near, far = hosts
    bodies = [b"%03d\n" % number for number in range(500)]
    for body in bodies:
        near.spool(body)
    _, receiver = map(run, hosts)
    wait_until("the first delivery", far.bodies)
    server.kill()
    wait_for_reason(receiver, "unreachable")
    server.start()
    wait_for_messages(far, len(bodies))
    assert far.bodies() == bodies


def test_settings_and_trust_change_while_running(server, hosts, run):
    near, far = hosts
    courier = run(far)
    wait_until("alive", far.root.alive.exists)
    settings = far.root.settings_file.read_text()
    far.root.settings_file.write_text(settings.replace(f'{server.prefix}"', server.prefix))
    wait_for_reason(courier, "settings")
    far.root.settings_file.write_text(settings.replace(server.prefix, f"{server.prefix}0"))
    wait_for_reason(courier, "not-found")
    far.json("trust", "remove", "near")
    far.json("init", "--rendezvous", server.url, "--agents", "codex")
    near.spool(destination="far/codex")
    near.json("push")
    wait_for_reason(courier, "host-not-allowed")
    assert far.bodies("codex") == []
    far.json("trust", "add", near.line)
    wait_until("the refused message", lambda: far.bodies("codex"))
