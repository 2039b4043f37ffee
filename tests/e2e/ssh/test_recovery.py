"""A link returns by itself unless the host key has changed, and messages wait for it."""

import json
import signal

import pytest

from fleettrio.testing.waiting import wait_until
from tests.support.processes import signal_each
from tests.support.ssh.agents import attach_worker, daemon_pid, handled, sees
from tests.support.ssh.network import STATE, add_machine, allow_login, drop_logins, network, new_host_key, sshd_log


@pytest.fixture(scope="module")
def machines():
    with network("laptop", "box", "other", "changed", "lax") as net:
        laptop = add_machine(net, "laptop", forks=True)
        box = add_machine(net, "box", forks=True)
        allow_login(laptop, box)
        laptop.ok("connect", "box")
        for machine in (laptop, box):
            attach_worker(machine, before="while [ -e ~/hold ]; do sleep 0.5; done")
        yield net, laptop, box


@pytest.fixture
def pair(machines):
    _, laptop, box = machines
    laptop.wait_ping("box")
    sees(laptop, "worker@box")
    sees(box, "worker@laptop")
    return machines


def send(sender, address, words):
    return [sender.json("send", address, word)["messages"][0]["msg_id"] for word in words]


def replies(sender, ids):
    results = map(json.loads, sender.ok("wait", *ids, "--timeout", "2m").text.splitlines())
    return [reply["text"].split()[0] for result in results for reply in result["replies"]]


def far_ends(machine):
    return machine.processes("remote tunnel")


def test_messages_sent_both_ways_during_a_silent_cut_arrive_once(pair):
    net, laptop, box = pair
    early, late = ["task-cut-1", "task-cut-2"], ["task-cut-3"]
    routes = ((laptop, "worker@box"), (box, "worker@laptop"))
    with net.cut(box):
        sent = [send(*route, early) for route in routes]
        laptop.wait_link("box", "retrying")
        wait_until("box has noticed", lambda: box.json("status")["broker"] == "connecting")
        sent = [ids + send(*route, late) for ids, route in zip(sent, routes, strict=True)]
        assert [sender.cli("send", address, "task-live", "--live").code != 0 for sender, address in routes] == [
            True
        ] * 2

    for ids, (sender, _) in zip(sent, routes, strict=True):
        assert sorted(replies(sender, ids)) == early + late
    for machine in (laptop, box):
        assert [word for word in handled(machine) if word.startswith(("task-cut", "task-live"))] == early + late


@pytest.mark.release
def test_box_works_while_the_laptop_sleeps_and_replies_when_it_wakes_at_another_address(pair):
    net, laptop, box = pair
    words = [f"task-night-{number}" for number in range(4)]
    box.write("hold", "")
    ids = send(laptop, "worker@box", words)
    wait_until("box has the tasks", lambda: box.json("status")["waiting"] >= len(words) - 1)

    with laptop.asleep(), net.cut(laptop):
        wait_until("the far end has given up", lambda: not far_ends(box))
        box.sh("rm hold")
        wait_until("box has done the tasks", lambda: handled(box)[-len(words) :] == words)
        laptop.as_root("ip address flush dev eth0; ip address add 192.0.2.99/24 dev eth0")

    assert sorted(replies(laptop, ids)) == words
    assert "192.0.2.99" in sshd_log(box)


@pytest.mark.release
def test_link_starts_the_daemon_after_every_process_on_box_is_killed(pair):
    _, laptop, box = pair
    before = daemon_pid(box)
    box.signal_all(signal.SIGKILL)

    assert replies(laptop, send(laptop, "worker@box", ["task-reboot"])) == ["task-reboot"]
    assert daemon_pid(box) != before


@pytest.mark.release_variants
@pytest.mark.parametrize(("name", "setting"), [("changed", ""), ("lax", "StrictHostKeyChecking no\nLogLevel QUIET")])
def test_changed_host_key_stops_the_link(machines, name, setting):
    net, laptop, _ = machines
    box = add_machine(net, name, forks=True)
    allow_login(laptop, box, setting)
    laptop.ok("connect", name)
    known = (laptop.home / ".ssh/known_hosts").read_text()

    new_host_key(box)
    drop_logins(box)

    laptop.wait_link(name, "host-key")
    assert laptop.cli("ping", name).code != 0
    assert (laptop.home / ".ssh/known_hosts").read_text() == known
    laptop.ok("host", "remove", name, "--yes")


@pytest.mark.release
def test_open_link_starts_a_daemon_that_died_but_not_one_that_the_user_stopped(pair):
    _, laptop, box = pair
    box.sh(f"kill -9 {daemon_pid(box)}")
    wait_until("the daemon is back", lambda: box.cli("status").code == 0, 120)

    box.ok("down")
    (far_end,) = far_ends(box)
    far_end.kill()
    wait_until("there is a new far end", lambda: far_ends(box) not in ([], [far_end]))
    laptop.wait_link("box", "up")
    assert (laptop.cli("ping", "box").code != 0, box.cli("status").code) == (True, 7)

    laptop.ok("connect", "box")
    assert box.cli("status").code == 0
    assert not (box.home / STATE / "down").exists()


@pytest.mark.release
def test_link_returns_after_a_restart_without_another_login(pair):
    _, laptop, box = pair
    laptop.ok("connect", "box")
    laptop.ok("restart")  # from here on, the link uses the shared login
    laptop.wait_ping("box")
    logins = sshd_log(box).count("Accepted")

    laptop.ok("restart")

    laptop.wait_ping("box")
    assert sshd_log(box).count("Accepted") == logins


@pytest.mark.release
def test_disconnect_outlasts_a_restart_and_connect_undoes_it(pair):
    _, laptop, box = pair
    before = daemon_pid(box)
    laptop.ok("disconnect", "box")
    laptop.ok("restart")

    assert laptop.link("box") == {"host": "box", "ssh": "box", "state": "off", "detail": ""}
    wait_until("ssh has exited", lambda: not laptop.processes("login-"))
    ids = send(laptop, "worker@box", ["task-off"])
    assert laptop.cli("disconnect", "nobody").code == 3

    assert laptop.json("connect", "box") == {"links": [{"host": "box", "ssh": "box", "state": "up", "detail": ""}]}
    assert (replies(laptop, ids), daemon_pid(box)) == (["task-off"], before)


@pytest.mark.release
def test_a_broken_far_end_closes_only_its_own_link(pair):
    net, laptop, _ = pair
    other = add_machine(net, "other", forks=True)
    allow_login(laptop, other)
    laptop.ok("connect", "other")
    program, sessions = other.home / ".fleettrio/bin/fleettrio", laptop.log.count('"event": "link"')
    working = program.read_text()
    greeting = """echo '{"protocol": 1, "build": "", "version": "0"}'"""
    faults = {
        "malformed frames": f"#!/bin/sh\n{greeting}; yes | tr y '\\377'\n",
        "no greeting": "#!/bin/sh\necho hello; cat\n",
        "installation gone": "#!/nonexistent\n",
    }

    for script in faults.values():
        program.write_text(script)
        signal_each(far_ends(other))
        laptop.wait_link("other", "broken")
        assert laptop.link("other")["detail"]
        laptop.ok("ping", "box")
        program.write_text(working)
        laptop.ok("connect", "other")

    changes = [line for line in laptop.log.splitlines() if '"event": "link"' in line][sessions:]
    assert [line for line in changes if '"host": "box"' in line] == []
    laptop.ok("host", "remove", "other", "--yes")
    assert [link["host"] for link in laptop.json("connect")["links"]] == ["box"]
