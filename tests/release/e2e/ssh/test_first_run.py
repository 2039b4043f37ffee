"""From nothing to a fleet: neither machine has RabbitMQ, and box has no fleettrio, compiler or package index."""

import os

import pytest

from fleettrio.testing.waiting import wait_until
from tests.support.mirror import mirror_variables
from tests.support.ssh.agents import attach_worker, daemon_pid, give_profile, sees
from tests.support.ssh.network import COMPILER, RABBITMQ, add_machine, allow_login, network

INTERFERING = "RemoteCommand tmux attach\nRequestTTY force\nLocalForward 0.0.0.0:8080 localhost:22\nForwardAgent yes"


@pytest.fixture(scope="module")
def pair():
    with network("laptop", "box") as net:
        laptop = add_machine(net, "laptop", hide=RABBITMQ, env=mirror_variables())
        box = add_machine(net, "box", installed=False, hide=RABBITMQ + COMPILER)
        laptop.env["SSH_AUTH_SOCK"] = f"{laptop.home}/agent"
        laptop.sh("ssh-agent -a ~/agent > /dev/null")
        allow_login(laptop, box, INTERFERING)
        for machine in (laptop, box):
            give_profile(machine)
        laptop.ok("connect", "box", "--own")
        yield laptop, box


@pytest.fixture(params=["from laptop", "from box"])
def route(request, pair):
    return pair if request.param == "from laptop" else pair[::-1]


def test_refused_login_changes_nothing():
    with network("laptop", "box") as net:
        laptop, box = add_machine(net, "laptop"), add_machine(net, "box", installed=False)
        allow_login(laptop, box)
        box.sh("rm .ssh/authorized_keys")
        before = sorted(path for machine in (laptop, box) for path in machine.home.rglob("*") if path.is_file())

        done = laptop.cli("connect", "box", "--json")

        assert (done.code, done.json()["reason"], "publickey" in done.err) == (3, "ssh", True)
        assert sorted(path for machine in (laptop, box) for path in machine.home.rglob("*") if path.is_file()) == before
        assert laptop.processes() == []


def test_both_run_one_build_and_a_repeat_restarts_nothing(pair):
    laptop, box = pair

    def state():
        return daemon_pid(laptop), daemon_pid(box), box.processes("remote tunnel"), laptop.json("host", "list")["rev"]

    before = state()
    laptop.ok("connect", "box")

    assert state() == before
    assert laptop.json("status")["build"] == box.json("status")["build"]
    for machine in pair:
        machine.ok("doctor")


def test_nothing_new_listens_outside_loopback_and_no_agent_is_forwarded(pair):
    for machine in pair:
        addresses = [line.split()[3] for line in machine.sh("ss -Hltn").text.splitlines()]
        assert {each for each in addresses if not each.startswith(("127.", "[::1]"))} <= {"0.0.0.0:22", "[::]:22"}
        assert "0.0.0.0:22" in addresses
    (far_end,) = pair[1].processes("remote tunnel")
    assert ("SSH_AUTH_SOCK" in far_end.environ(), far_end.terminal()) == (False, None)


def test_messages_pool_tasks_and_large_attachments(route):
    sender, target = route
    attach_worker(target, "worker", "--role", f"on-{target.name}")
    address = f"worker@{target.name}"
    sees(sender, address)

    for words in ([address], [address, "--live"], [f"role:on-{target.name}", "--any"]):
        assert sender.ok("send", *words, "task-1", "--wait").text.strip() == f"task-1 on {target.name}"

    data = os.urandom(17 << 20)
    sender.sh("cat > large", data)
    sent = sender.json("send", f"human@{target.name}", "a file", "--attach", "large", "--wait=delivered", "--no-reply")
    target.ok("files", sent["messages"][0]["msg_id"], "--to", "saved")
    assert (target.home / "saved/large").read_bytes() == data


def test_spawn_peek_and_approve(route):
    sender, target = route
    address = f"coder@{target.name}"
    sender.ok("spawn", f"sdk@{target.name}", "--name", "coder")

    with sender.popen(sender.command("send", address, "run make", "--wait")) as waiter:
        wait_until("the agent asks", lambda: sender.json("peek", address).get("dialog"))
        sender.ok("approve", address)
        assert waiter.communicate()[0].strip() == b"ran make"
