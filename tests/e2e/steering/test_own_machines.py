"""A person sees and steers the agents on both of their machines, and nobody else does.

desk owns the fleet, laptop joins with `invite --own`, and guest with a default invitation.
"""

import contextlib
import secrets
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from fleettrio.core.model.endings import END_DETAILS
from fleettrio.errors import FAILED, NO_BROKER
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.proxy import Proxy
from fleettrio.testing.waiting import wait_until
from fleettrio.wire.fleet import DEFAULT_GRANTS, OWN_GRANTS
from tests.support.e2e.calls import attach, call, send, view, wait_ping, wait_state
from tests.support.e2e.fleet_files import host_rows, revision
from tests.support.e2e.machines import invite, machine
from tests.support.e2e.markers import found_in, marker
from tests.support.e2e.steering import SlowAgent, address_of, asking_agent, open_request, refusal, request_of
from tests.support.e2e.wiretap import TappedBroker

STEERING_KINDS = ("STEER", "STEERED")


@pytest.fixture(scope="module")
def tap(broker):
    with TappedBroker(broker) as tap:
        yield tap


@pytest.fixture(scope="module")
def laptop_link(tap):
    with Proxy(tap.port) as proxy:
        yield proxy


@pytest.fixture(scope="module")
def hosts(tap, laptop_link, room):
    with (
        Fleet(tap, "desk", later=("laptop", "guest"), env=room.env, more="") as fleet,
        machine("laptop") as laptop,
        machine("guest") as guest,
    ):
        desk = fleet["desk"]
        for host, port, options in ((laptop, laptop_link.port, ["--own"]), (guest, tap.port, [])):
            host.env.update(room.env)
            uri = fleet.uri(port).replace("//", "//{}:{}@".format(*fleet.logins[host.name]))
            host.ok("join", invite(desk, host.name, "--broker", uri, *options))
        wait_until("laptop trusts guest", lambda: revision(laptop) == revision(desk))
        fleet.wait_heard(desk, laptop, guest)
        yield {host.name: host for host in (desk, laptop, guest)}


@pytest.fixture
def desk(hosts):
    return hosts["desk"]


@pytest.fixture
def laptop(hosts):
    return hosts["laptop"]


@pytest.fixture
def guest(hosts):
    return hosts["guest"]


@pytest.fixture(params=["desk-laptop", "laptop-desk"])
def pair(request, hosts):
    """The host at which the person sits, and their other one."""
    return [hosts[name] for name in request.param.split("-")]


def host_view(viewer, host):
    return next(one for one in viewer.status().fleet.hosts if one.host == host.name)


def new_token(host):
    return attach(host, f"lead-{secrets.token_hex(3)}")


# --- own machines


def test_invitation_gives_the_grants_to_the_own_machines_only(guest):
    assert {host: set(row["grants"]) for host, row in host_rows(guest).items()} == {
        "desk": DEFAULT_GRANTS | OWN_GRANTS | {"report", "manage:laptop"},
        "laptop": DEFAULT_GRANTS | OWN_GRANTS | {"manage:desk"},
        "guest": DEFAULT_GRANTS,
    }


def test_running_task_is_seen_and_interrupted(pair):
    here, there = pair
    with SlowAgent(there, here) as agent:
        task, queued = agent.start(there), send(there, agent.name, "next").msg_id
        peeked = here.ok("peek", agent.address, "--json").json()
        assert (peeked["status"], peeked["task"]["msg_id"], peeked["output"]) == ("working", task, agent.output)
        assert [one["msg_id"] for one in peeked["queue"]] == [queued]
        assert peeked["may"] == ["interrupt", "approve", "stop"]
        assert here.ok("interrupt", agent.address, "--json").json()["tasks"] == [task]
        agent.assert_interrupted(there, task)
        agent.finish(agent.wait_started(queued))
        wait_state(there, queued, "ended")
        assert refusal(here, "interrupt", agent=agent.address).reason == "no-turn"


@pytest.mark.parametrize(("verb", "event", "other"), [("approve", "allowed", "denied"), ("deny", "denied", "allowed")])
def test_request_is_decided_once_and_only_after_it_was_seen(pair, room, verb, event, other):
    here, there = pair
    agent = asking_agent(room, there, here)
    address = address_of(agent)
    assert refusal(here, verb, agent=address).reason == "not-seen"
    assert "rm -r build" in here.ok("peek", address).text
    here.ok(verb, address)
    wait_until(f"it is {event}", lambda: agent.events(event))
    assert refusal(here, verb, agent=address).reason == "no-request"
    assert (len(agent.events(event)), agent.events(other)) == (1, [])
    agent.end()


@pytest.mark.release
def test_agent_is_paused_resumed_and_stopped(pair, guest):
    here, there = pair
    with SlowAgent(there, here, guest) as agent:
        here.ok("pause", agent.address)
        for viewer in (here, guest):
            wait_until("it is shown", lambda viewer=viewer: viewer.agent(agent.address).paused == f"human@{here.name}")
        task = send(guest, agent.address).msg_id
        wait_until("it is held", lambda: view(guest, task).reason == "paused")
        assert (agent.peek(here).queued, agent.has_started(task)) == (1, False)
        here.ok("resume", agent.address)
        agent.wait_started(task)
        wait_until("it is no longer shown", lambda: not guest.agent(agent.address).paused)
        assert "unencrypted" not in here.ok("stop", agent.address).err
        wait_until("it is gone", lambda: not any(host.agent(agent.address) for host in pair))


@pytest.mark.release
def test_whole_fleet_is_paused_and_resumed(pair, hosts):
    here, there = pair
    here.ok("pause", "--all")
    try:
        wait_until("all are shown as paused", lambda: all(host_view(here, host).paused for host in hosts.values()))
        assert {pause.host for pause in call(here, "overview").remote_pauses} == hosts.keys() - {here.name}
    finally:
        there.ok("resume", "--all")
    wait_until("none is", lambda: not any(host_view(here, host).paused for host in hosts.values()))


# --- everyone else


def test_host_without_grants_and_agents_are_refused_and_the_guest_stays_private(desk, laptop, guest, room):
    ours, theirs = asking_agent(room, desk, laptop, guest), asking_agent(room, guest, desk, laptop)
    for host, token, agent, reasons in (
        (guest, None, ours, ["not-granted"] * 4),
        (desk, None, theirs, ["not-granted"] * 4),
        (laptop, None, theirs, ["not-granted"] * 4),
        (laptop, new_token(laptop), ours, ["not-a-person"] * 3 + ["not-yours"]),
        (desk, new_token(desk), ours, ["not-a-person"] * 3 + ["not-yours"]),
    ):
        request = {"request": request_of(agent)}
        calls = {"peek": {}, "approve": request, "deny": request, "interrupt": {}}
        errors = [refusal(host, method, token, agent=address_of(agent), **calls[method]) for method in calls]
        assert [error.reason for error in errors] == reasons
        assert request_of(agent) == request["request"]
    refused = guest.cli("peek", address_of(ours))
    assert (refused.code, refused.text, "host grant guest peek" in refused.err) == (FAILED, "", True)
    refused = guest.cli("approve", address_of(ours))
    assert (refused.code, "host grant guest peek approve" in refused.err) == (FAILED, True)
    for agent in (ours, theirs):
        agent.end()


@pytest.mark.release
def test_refused_pause_fails_and_is_not_shown_as_a_pause(desk, guest):
    with SlowAgent(desk, guest) as agent:
        for target in (agent.address, "@desk", "--all"):
            refused = guest.cli("pause", target)
            assert (refused.code, "host grant guest pause" in " ".join(refused.text.split())) == (FAILED, True)
        try:
            task = agent.start(guest)
            assert (host_view(guest, desk).paused, guest.agent(agent.address).paused) == ("", "")
            overview = call(guest, "overview")
            assert [pause.incoming_only for pause in overview.pauses] == [True, True, False]
            assert overview.remote_pauses == []
        finally:
            assert guest.cli("resume", "--all").code == FAILED
        assert guest.cli("stop", agent.address).code == FAILED
        assert agent.is_running(task)


@pytest.mark.release
def test_trace_names_the_recipients_host_and_why_the_message_waits(desk, guest):
    def traced():
        return call(guest, "trace", id=task, local=False).messages

    with SlowAgent(desk, guest) as agent:
        first = agent.start(desk)
        task = send(guest, agent.address).msg_id
        wait_until(
            "both records say why", lambda: sum(f"{agent.address} is working" in m.sentence for m in traced()) == 2
        )
        agent.finish(first)
        agent.wait_started(task)
        wait_state(guest, task, "injected")
        _, received = traced()
        assert (received.host, received.recipient) == ("desk", agent.address)
        assert (agent.address in received.sentence, f"{agent.name}@guest" in received.sentence) == (True, False)


@pytest.mark.release
def test_joined_host_is_given_one_grant_then_made_own_then_loses_both(desk, laptop, guest):
    def grant(*arguments):
        desk.ok("host", "grant", "guest", *arguments)
        wait_until("it is distributed", lambda: all(host_view(desk, h).fleet_rev == revision(desk) for h in others))

    others = laptop, guest
    with SlowAgent(laptop, guest) as ours, SlowAgent(guest, laptop) as theirs:
        grant("peek")
        assert ours.peek(guest).may == []
        assert refusal(laptop, "peek", agent=theirs.address).reason == "not-granted"
        grant("--own")
        assert ours.peek(guest).may == theirs.peek(laptop).may == ["interrupt", "approve", "stop"]
        grant("peek", "--own", "--remove")
        assert refusal(guest, "peek", agent=ours.address).reason == "not-granted"
        assert refusal(laptop, "peek", agent=theirs.address).reason == "not-granted"


# --- a sender's own tasks


@pytest.mark.parametrize("is_operator", [True, False])
def test_sender_without_grants_interrupts_its_own_task_but_not_anothers(desk, guest, is_operator):
    token, stranger = None if is_operator else new_token(guest), new_token(guest)
    with SlowAgent(desk, guest) as agent:
        own = agent.start(guest, token)
        assert refusal(guest, "interrupt", stranger, agent=agent.address).reason == "not-yours"
        assert guest.cli("cancel", own, "--interrupt", token=stranger).code == FAILED
        assert agent.is_running(own)
        guest.ok("interrupt", agent.address, token=token)
        agent.assert_interrupted(guest, own, token)
        other = agent.start(desk)
        reason = "not-granted" if is_operator else "not-yours"
        assert refusal(guest, "interrupt", token, agent=agent.address).reason == reason
        assert agent.is_running(other)


@pytest.mark.release
def test_cancel_interrupts_the_pool_member_that_has_the_task(desk, laptop, guest):
    role, token = marker(), new_token(guest)
    with SlowAgent(desk, guest, role=role) as busy, SlowAgent(laptop, guest, role=role) as free:
        other = busy.start(desk)
        wait_until("it is seen working", lambda: guest.agent(busy.address).status == "working")
        task = free.wait_started(send(guest, f"role:{role}", token=token, any=True).msg_id)
        assert guest.ok("cancel", task, "--interrupt", "--json", token=token).json()["interrupted"] == [free.address]
        free.assert_interrupted(guest, task, token)
        assert busy.is_running(other)
        busy.finish(other)
        busy.start(guest)
        assert not busy.has_started(task), "the task is not given to another member"


@pytest.mark.release
def test_cancel_recalls_a_queued_task_interrupts_a_running_one_and_leaves_a_later_turn(desk, guest):
    with SlowAgent(desk, guest) as agent:
        finished = agent.start(guest)
        agent.finish(finished)
        wait_state(guest, finished, "ended")
        running, queued = agent.start(guest), send(guest, agent.address).msg_id
        assert guest.ok("cancel", queued, "--interrupt", "--json").json()["interrupted"] == []
        assert view(guest, queued).state == "recalled"
        assert guest.cli("cancel", finished, "--interrupt").code == FAILED
        assert guest.cli("cancel", running).code == FAILED
        assert agent.is_running(running)
        assert guest.ok("cancel", running, "--interrupt", "--json").json()["interrupted"] == [agent.address]
        agent.assert_interrupted(guest, running)
        later = agent.start(guest)
        assert refusal(guest, "cancel", id=running, interrupt=True).reason == "turn-over"
        assert (agent.is_running(later), agent.has_started(queued)) == (True, False)


# --- delays and restarts


@contextlib.contextmanager
def delayed(tap, link, request):
    """Start `request`, and keep its STEER from laptop during the block. Yield the future of its result."""
    earlier = len(tap.published(kind="STEER"))
    with ThreadPoolExecutor() as pool:
        link.black_hole()
        try:
            future = pool.submit(request)
            wait_until("the request is at the broker", lambda: len(tap.published(kind="STEER")) > earlier)
            yield future
        finally:
            link.forward()


@pytest.mark.release
@pytest.mark.parametrize("named", ["turn", "task", "nothing"])
def test_delayed_interrupt_leaves_a_later_turn_running(desk, laptop, tap, laptop_link, named):
    with SlowAgent(laptop, desk) as agent:
        first, later = agent.start(desk), send(laptop, agent.name).msg_id
        wait_state(desk, first, "injected")
        turn = agent.peek(desk).turn
        request = {
            "turn": lambda: refusal(desk, "interrupt", agent=agent.address, turn=turn),
            "task": lambda: refusal(desk, "cancel", id=first, interrupt=True),
            "nothing": lambda: refusal(desk, "interrupt", agent=agent.address, code=NO_BROKER),
        }[named]
        with delayed(tap, laptop_link, request) as error:
            agent.finish(first)
            agent.wait_started(later)
            if named == "nothing":
                error.result()
        assert error.result().reason == ("host-silent" if named == "nothing" else "turn-over")
        assert (agent.peek(desk).task.msg_id, agent.is_running(later)) == (later, True)


@pytest.mark.release
def test_delayed_approval_leaves_a_later_request_open(desk, laptop, tap, laptop_link, room):
    agent = asking_agent(room, laptop, desk)
    first = call(desk, "peek", agent=address_of(agent)).dialog.request
    with delayed(tap, laptop_link, lambda: refusal(desk, "approve", agent=address_of(agent))) as error:
        call(laptop, "deny", agent=agent.name, request=first)
        later = open_request(agent)
    assert error.result().reason == "request-changed"
    assert (request_of(agent), agent.events("allowed")) == (later, [])
    agent.end()


@pytest.mark.release
@pytest.mark.parametrize("restart", [False, True], ids=["repeated", "after-restart"])
def test_used_ids_leave_a_later_turn_and_request_alone(desk, laptop, room, restart):
    asking = asking_agent(room, desk, laptop)
    with SlowAgent(desk, laptop) as agent:
        task = agent.start(laptop)
        interrupt = {"agent": agent.address, "turn": agent.peek(laptop).turn}
        approve = {"agent": address_of(asking), "request": request_of(asking)}
        call(laptop, "interrupt", **interrupt)
        agent.assert_interrupted(laptop, task)
        call(laptop, "deny", **approve)
        wait_until("it is denied", lambda: asking.events("denied"))
        if restart:
            desk.kill()
            desk.up()
            wait_ping(laptop, "desk")
        later, request = agent.start(laptop), open_request(asking)
        assert refusal(laptop, "interrupt", **interrupt).reason == "turn-over"
        assert refusal(laptop, "cancel", id=task, interrupt=True).reason == "turn-over"
        assert refusal(laptop, "approve", **approve).reason == "request-changed"
        assert (agent.is_running(later), request_of(asking), asking.events("allowed")) == (True, request, [])
    asking.end()


@pytest.mark.release
def test_task_that_outlives_a_restart_is_seen_and_interrupted(desk, laptop):
    with SlowAgent(desk, laptop) as agent:
        task = agent.start(laptop)
        wait_state(laptop, task, "injected")
        desk.kill()
        desk.up()
        laptop.ok("restart", "--wait-ready")
        wait_ping(laptop, "desk")
        wait_until("it is seen", lambda: agent.peek(laptop).turn)
        peeked = agent.peek(laptop)
        assert (peeked.task.msg_id, peeked.output) == (task, agent.output)
        laptop.ok("cancel", task, "--interrupt")
        agent.assert_interrupted(laptop, task)


# --- privacy and traffic


def test_output_is_neither_readable_at_the_broker_nor_stored(desk, laptop, tap, room):
    asking = asking_agent(room, desk, laptop)
    with SlowAgent(desk, laptop) as agent:
        task = agent.start(laptop)
        markers = {"output": agent.output, "dialog": "rm -r build", "screen": "stand-in agent"}
        shown = b"".join(laptop.ok("peek", address).out for address in (agent.address, address_of(asking)))
        assert found_in(shown, markers) == markers.keys()
        laptop.ok("approve", address_of(asking))
        laptop.ok("interrupt", agent.address)
        agent.assert_interrupted(laptop, task)
    asking.end()
    assert found_in(tap.readable(), markers) == set()
    assert all(item.envelope.sealed for kind in STEERING_KINDS for item in tap.published(kind=kind))
    on_laptop = [file for file in laptop.paths.state_dir.rglob("*") if file.is_file()]
    on_desk = [*desk.paths.store.parent.glob(f"{desk.paths.store.name}*"), desk.paths.log_file]
    assert [file for file in (*on_laptop, *on_desk) if found_in(file.read_bytes(), markers)] == []


@pytest.mark.release
def test_there_is_traffic_only_while_someone_watches(desk, laptop, tap):
    def count():
        return sum(len(tap.published(kind=kind)) for kind in STEERING_KINDS)

    def wait_heartbeat():
        last = host_view(laptop, desk).heard_at
        wait_until("a heartbeat arrives", lambda: host_view(laptop, desk).heard_at > last)

    earlier = count()
    with SlowAgent(desk, laptop) as agent:
        agent.start(laptop)
        wait_heartbeat()
        assert count() == earlier
        with laptop.popen("peek", agent.address, "--follow", "--json") as watcher:
            try:
                assert agent.output.encode() in watcher.stdout.readline()
                wait_until("it polls", lambda: count() >= earlier + 4)
            finally:
                watcher.kill()
        agent.peek(laptop)  # its response follows that of the last poll
        watched = count()
        wait_heartbeat()
        wait_heartbeat()
        assert count() == watched


# --- commands that do not read their input


@pytest.mark.release
@pytest.mark.parametrize(
    "first", ['"$0" -m fleettrio show "$FLEETTRIO_MSG_ID" --body', ":"], ids=["fetches", "ignores"]
)
def test_command_that_does_not_read_its_input_is_seen_and_interrupted(desk, guest, laptop, first):
    name = f"deaf-{secrets.token_hex(3)}"
    attach(desk, name, command=["/bin/sh", "-c", f"{first}; echo started; exec sleep 600", sys.executable])
    wait_until("both list it", lambda: all(host.agent(f"{name}@desk") for host in (guest, laptop)))
    for state in ("injected",) if "show" in first else (None, "unconfirmed"):
        task = send(guest, f"{name}@desk").msg_id
        if state:
            wait_state(guest, task, state)
            wait_until("it is listed as working", lambda: laptop.agent(f"{name}@desk").status == "working")
        wait_until("it has started", lambda: "started" in call(laptop, "peek", agent=f"{name}@desk").output)
        peeked = call(laptop, "peek", agent=f"{name}@desk")
        assert (peeked.status, peeked.task.msg_id, peeked.output.count("started")) == ("working", task, 1)
        laptop.ok("interrupt", f"{name}@desk")
        assert wait_state(guest, task, "ended").detail == END_DETAILS["interrupt"]
        wait_until("it is idle", lambda: call(laptop, "peek", agent=f"{name}@desk").status == "idle")
        assert call(laptop, "peek", agent=f"{name}@desk").task is None
