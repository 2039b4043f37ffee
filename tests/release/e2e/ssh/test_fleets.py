"""Which machines `connect` admits to which fleet, and with which grants."""

import signal

import pytest

from tests.support.ssh.agents import answer, attach_worker, daemon_pid, give_profile, sees
from tests.support.ssh.network import STATE, add_machine, allow_login, network

MESSAGING = ["ask", "broadcast", "reply", "send"]


@pytest.fixture(scope="module")
def net():
    with network("desk", "box", "second", "stranger", "rebuilt", "twin", "member") as found:
        yield found


@pytest.fixture(scope="module")
def desk(net):
    """The broker's host. It had an agent before it founded the fleet."""
    machine = add_machine(net, "desk", forks=True)
    give_profile(machine)
    machine.ok("up")
    attach_worker(machine)
    return machine


@pytest.fixture(scope="module")
def box(net, desk):
    machine = add_machine(net, "box", forks=True)
    machine.ok("up")
    attach_worker(machine)
    allow_login(desk, machine, alias="build-server.lan")
    desk.ok("connect", "build-server.lan", "--name", "box", "--host", "home")
    return machine


@pytest.fixture(scope="module")
def advertised(desk, box):
    """Let machines reach the broker over the network too."""
    desk.ok("up", "--with-broker", "--advertise", "desk.example")
    desk.wait_ping("box")


def refusal(machine, *words):
    done = machine.cli("connect", *words, "--json")
    assert done.code == 3, done
    return done.json()["reason"]


def grants(owner, host):
    return next(row["grants"] for row in owner.json("host", "list")["hosts"] if row["host"] == host)


def test_agents_of_both_standalone_hosts_are_kept(desk, box):
    assert (answer(desk, "worker@box"), answer(box, "worker@home")) == ("task-1 on box", "task-1 on desk")


def test_control_is_one_way_until_own_is_given_and_the_choice_is_remembered(desk, box):
    sees(box, "worker@home")

    def box_controls():
        return box.cli("peek", "worker@home").code == 0

    assert (desk.cli("peek", "worker@box").code, box_controls(), grants(desk, "box")) == (0, False, MESSAGING)
    assert box.cli("spawn", "sdk@home").code == 3
    desk.ok("connect", "build-server.lan", "--own")
    desk.ok("connect", "build-server.lan")
    assert (box_controls(), "spawn:sdk@home" in grants(desk, "box")) == (True, True)
    desk.ok("connect", "build-server.lan", "--one-way")
    assert (desk.cli("peek", "worker@box").code, box_controls(), grants(desk, "box")) == (0, False, MESSAGING)


def test_second_laptop_joins_by_connecting_to_the_brokers_host(net, desk, box):
    second, before = add_machine(net, "second", forks=True), daemon_pid(desk)
    allow_login(second, desk)
    allow_login(second, box)

    assert second.json("connect", "desk")["links"] == [{"host": "home", "ssh": "desk", "state": "up", "detail": ""}]

    assert (answer(second, "worker@home"), answer(second, "worker@box")) == ("task-1 on desk", "task-1 on box")
    assert (second.cli("peek", "worker@home").code, daemon_pid(desk)) == (0, before)
    second.ok("attach", "--name", "mine", "--command", "cat")
    sees(desk, "mine@second")
    assert [desk.cli(command, "mine@second").code for command in ("peek", "pause", "stop")] == [3, 3, 3]
    assert second.cli("peek", "worker@box").code == 3
    assert refusal(second, "box") == "no-broker"
    allow_login(desk, second)
    assert refusal(desk, "second") == "linked"


def test_host_of_another_fleet_is_refused_and_nothing_changes(net, desk, box):
    stranger = add_machine(net, "stranger")
    stranger.ok("init", "--new-fleet", "theirs")
    allow_login(desk, stranger)
    before = [machine.json("host", "list")["rev"] for machine in (desk, stranger)], desk.json("connect")

    assert refusal(desk, "stranger") == "other-fleet"

    assert ([machine.json("host", "list")["rev"] for machine in (desk, stranger)], desk.json("connect")) == before
    assert stranger.processes() == []


def test_rebuilt_machine_needs_replace(net, desk, box):
    rebuilt = add_machine(net, "rebuilt", forks=True)
    allow_login(desk, rebuilt)
    assert refusal(desk, "rebuilt", "--name", "box") == "id-taken"
    desk.ok("connect", "rebuilt")
    with net.cut(rebuilt):
        rebuilt.signal_all(signal.SIGKILL)
        rebuilt.sh("rm -r .local/state .config")
    desk.wait_link("rebuilt", "broken")

    assert refusal(desk, "rebuilt") == "id-taken"
    desk.ok("connect", "rebuilt", "--replace")

    attach_worker(rebuilt)
    assert answer(desk, "worker@rebuilt") == "task-1 on rebuilt"


def test_machine_that_shares_a_home_folder_is_refused(net, desk, box):
    twin = add_machine(net, "twin")
    allow_login(desk, twin)
    twin.sh(f"mkdir -p -m 700 {STATE} .config")
    twin.as_root(f"for each in {STATE} .config; do mount --bind {box.home}/$each {twin.home}/$each; done")
    allow_login(desk, desk)

    assert (refusal(desk, "twin"), refusal(desk, "desk")) == ("shared-home", "shared-home")

    assert (desk.link("box")["ssh"], desk.cli("ping", "box").code) == ("build-server.lan", 0)


def test_member_that_joined_over_the_network_moves_to_the_link(net, desk, advertised):
    member = add_machine(net, "member", forks=True)
    member.ok("join", given=desk.ok("invite", "member").out)
    attach_worker(member)
    keys = (member.home / STATE / "keys/host.json").read_text()
    allow_login(desk, member)

    desk.ok("connect", "member")

    assert (answer(desk, "worker@member"), (member.home / STATE / "keys/host.json").read_text()) == (
        "task-1 on member",
        keys,
    )
    assert ":5671" not in member.sh("ss -tn").text


def test_agent_can_neither_connect_nor_act_as_the_far_end(desk, box):
    token = desk.json("token", "create", "--name", "script")["token"]
    commands = ("connect build-server.lan", "disconnect box", "remote use-link", "remote tunnel 1 home ''")
    codes = [desk.sh(f".fleettrio/bin/fleettrio {each}", check=False, FLEETTRIO_TOKEN=token).code for each in commands]
    assert (codes, desk.link("box")["state"]) == ([3] * 4, "up")
