"""Fleet traffic between real daemons through the real `fleettrio-bridge`."""

import contextlib
import os
import time

import pytest

from fleettrio._util.files import list_messages
from fleettrio.demo.workers import WorkerLog
from fleettrio.errors import NO_BROKER
from fleettrio.testing.bridge import bridge_command, carry_files, connect, couriers, find_sent, root_of
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.rendezvous import RendezvousProcess
from fleettrio.testing.waiting import BOUND_S, HostTrouble, wait_until
from tests.support.e2e.bridged import BridgedFleet, add_far_worker
from tests.support.e2e.calls import call, failing_checks, inbox
from tests.support.e2e.workers import coder_config, tcp_sockets


def bridge(fleet):
    """Connect hosts that are already running."""
    connect(fleet["near"], fleet["far"])
    for name in ("near", "far"):
        fleet[name].stop()
        fleet[name].up()
    return add_far_worker(fleet)


@pytest.fixture
def fleet(tmp_path):
    with BridgedFleet(None, "near", "far", more=coder_config(tmp_path) + "[limits]\nbody_bytes = 1048576\n") as fleet:
        yield fleet


@pytest.fixture
def hosts(fleet):
    return add_far_worker(fleet)


@contextlib.contextmanager
def started(host, *arguments):
    with host.popen(*arguments) as process:
        try:
            yield process
        finally:
            process.kill()


def messages(host, **options):
    return inbox(host, all=True, **options)


def wait_sent(host, **fields):
    def matches(view):
        return all(getattr(view, name) == value for name, value in fields.items())

    return wait_until(f"{host.name} has sent {fields}", lambda: next(filter(matches, messages(host, sent=True)), None))


def problems(host):
    return [check.name for check in failing_checks(host)]


@pytest.mark.release
def test_wait_completes_with_files_carried_ten_minutes_late(hosts):
    near, far = hosts
    with started(near, "send", "worker@far", "review 請", "--wait") as sending:
        wait_sent(near, bridge="spooled")
        for host in hosts:
            host.stop()
            host.up({"FLEETTRIO_CLOCK_OFFSET_MS": "600000"})
        carry_files(near, far)
        task = wait_sent(near, bridge="exported", state="waiting")
        wait_until("far has spooled the reply", lambda: find_sent(far, task.trace_id, "REPLY", "spooled"))
        carry_files(far, near)
        reply, error = sending.communicate(timeout=BOUND_S)
    assert sending.returncode == 0, error
    assert "review 請" in reply.decode()
    assert [(tcp_sockets(host.pid), problems(host)) for host in hosts] == [([], [])] * 2


@pytest.mark.release
def test_commands_explain_a_host_without_a_courier(hosts):
    near, far = hosts
    for command in ("ping far", "ask worker@far why", "spawn coder@far", "stop worker@far", "claim far:key"):
        result = near.cli(*command.split())
        assert (result.code, "fleettrio-bridge" in result.err) == (NO_BROKER, True), command
    near.ok("send", "worker@far", "hello")
    assert near.ok("trace", "@last", "--json").json()["bridged"] == ["far"]
    _, view = near.ok("list", "--json").json()["hosts"]
    assert (view["status"], view["bridge"]["live"], near.agent("worker@far").status) == ("bridged", False, "bridged")
    assert (problems(near), problems(far)) == ([], ["bridge near"])
    root = root_of(near)
    (root.trusted / "far").unlink()
    (root.drop / "forged.json").write_text("{}")
    with pytest.raises(HostTrouble):
        bridge_command(near, "apply-file")
    root.alive.touch()
    os.utime(root.alive, (0, time.time() - 60))
    wait_until(
        "doctor reports the courier and the key", lambda: problems(near) == ["bridge", "quarantine", "bridge far"]
    )


@pytest.mark.release
def test_lost_export_is_repeated_and_the_largest_body_arrives_once(hosts, tmp_path):
    near, far = hosts
    body = os.urandom(1024 * 1024)
    near.ok("send", "human@far", "-", given=body)
    bridge_command(near, "export", "far", "--out", str(tmp_path))
    for _ in range(2):
        bridge_command(near, "export", "far", "--again", "--out", str(root_of(far).drop))
        bridge_command(far, "apply-file")
        wait_until("far has read its parcels", lambda: not list_messages(root_of(far).inbox("fleettrio") / "new"))
    (received,) = messages(far)
    assert far.ok("show", received.short, "--body").out == body


@pytest.fixture(scope="module")
def shared_hosts():
    with BridgedFleet(None, "near", "far") as fleet:
        yield add_far_worker(fleet)


@pytest.mark.parametrize("step", ["S1-recorded", "S2-written", "R1-delivered", "R2-committed"])
def test_killed_daemon_delivers_exactly_once(shared_hosts, step):
    near, far = shared_hosts
    earlier = {view.msg_id for view in messages(near, sent=True)}

    def new(host, **options):
        return [view for view in messages(host, **options) if view.msg_id not in earlier]

    victim = near if step.startswith("S") else far
    victim.stop()
    victim.up({"FLEETTRIO_FAILPOINT": step})
    with started(near, "send", "human@far", "once"):
        if victim is far:
            wait_until("it is spooled", lambda: [view.bridge for view in new(near, sent=True)] == ["spooled"])
            carry_files(near, far)
        assert victim.wait_end() == 137
    victim.up()
    (sent,) = new(near, sent=True)
    assert sent.state == ("outcome-unknown" if step == "S1-recorded" else "waiting")
    if sent.state == "outcome-unknown":
        near.ok("send", "--retry", sent.short, "once")
    carry_files(near, far)
    wait_until("near has a receipt", lambda: carry_files(far, near) or new(near, sent=True)[0].state == "held")
    assert [view.msg_id for view in new(far)] == [sent.msg_id]


@pytest.mark.release
def test_every_request_crosses_the_rendezvous(fleet, hosts, tmp_path):
    near, far = hosts
    fleet.add(near, "--grants", "send,ask,reply,broadcast,pause,spawn:coder")
    fleet.carry(far)
    with RendezvousProcess(tmp_path / "rendezvous") as rendezvous:
        with couriers(rendezvous, near):
            near.ok("send", "human@far", "early")
            wait_sent(near, bridge="accepted", state="waiting")
        with couriers(rendezvous, near, far):
            wait_sent(near, state="held")
            assert "task" in near.ok("send", "worker@far", "task", "--claim", "job", "--wait").text
            traced = near.ok("trace", "@last", "--json").json()
            assert {line["host"] for line in traced["journal"]} == {"near", "far"}
            assert near.ok("ping", "far", "--json").json()["trusts_us"]
            near.ok("claim", "far:key")
            near.ok("pause", "worker@far")
            wait_until("the worker is paused", lambda: far.agent("worker@far").paused)
            near.ok("spawn", "coder@far", "--name", "coder")
            with started(near, "send", "coder@far", "Check.\nAsk human@near: which port?\n", "--wait") as sending:
                question = wait_until("a question", lambda: [view for view in messages(near) if view.kind == "ASK"])
                near.ok("answer", question[0].short, "5672")
                assert sending.wait(BOUND_S) == 0
            assert [event["answer"] for event in WorkerLog(tmp_path, "log").events("asked")] == ["5672"]
            near.ok("stop", "coder@far")
            wait_until("near forgets the agent", lambda: not near.agent("coder@far"))
            assert [(tcp_sockets(host.pid), host.status().refused) for host in hosts] == [([], {})] * 2


@pytest.mark.release
def test_an_agent_from_before_the_join_is_reachable_over_the_bridge():
    with Fleet(None, "near", later=["far"]) as fleet:
        fleet["far"].up()
        fleet["far"].attach_filter("old", "cat")
        fleet.add(fleet["far"])
        fleet.carry(fleet["far"])
        near, far = bridge(fleet)
        wait_until("near knows the agent", lambda: near.agent("old@far"))
        near.ok("send", "old@far", "hello")

        def has_reply():
            carry_files(near, far)
            carry_files(far, near)
            return [view.sender for view in messages(near) if view.kind == "REPLY"] == ["old@far"]

        wait_until("the reply arrives", has_reply)


@pytest.mark.release
def test_broadcast_reaches_hosts_behind_the_broker_and_the_bridge(broker):
    with Fleet(broker, "near", "other", "far") as fleet:
        fleet["far"].configure()
        near, far = bridge(fleet)
        fleet["other"].attach_filter("worker", "cat")
        wait_until("near knows the other worker", lambda: near.agent("worker@other"))
        near.ok("broadcast", "freeze")

        def are_delivered():
            carry_files(near, far)
            carry_files(far, near)
            views = call(near, "show", id="@last").messages
            return {view.recipient for view in views if view.state == "answered"} == {"worker@other", "worker@far"}

        wait_until("both workers have the broadcast", are_delivered)
        assert problems(near) == []
