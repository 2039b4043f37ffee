"""Requests, status and notifications on both hosts while their ssh link is down or slow."""

import contextlib
import json
import os
import shlex
import sys
import time

import pytest

from fleettrio.errors import FAILED, NO_BROKER
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.mcp_clients import RawMcpClient
from tests.support.ssh.network import STATE, add_machine, allow_login, network

NOTIFY = '\n[notify]\non = ["host"]\ncommand = ["sh", "-c", "cat >> ~/notified"]\n'
PROGRAM = f"""
import pathlib, sys, fleettrio
with fleettrio.connect(token=(pathlib.Path.home() / "{STATE}/keys/operator.token").read_text().strip()) as client:
    client.send(sys.argv[1], "from Python")
"""


@pytest.fixture(scope="module")
def net():
    with network("laptop", "box") as found:
        yield found


@pytest.fixture(scope="module")
def machines(net):
    laptop = add_machine(net, "laptop", forks=True)
    box = add_machine(net, "box", forks=True)
    allow_login(laptop, box)
    for machine in (laptop, box):
        machine.write(".config/fleettrio/fleettrio.toml", NOTIFY)
    laptop.ok("up", "--with-broker")
    assert laptop.json("status")["broker"] == "connected"
    return laptop, box


@pytest.fixture
def hosts(machines):
    machines[0].ok("connect", "box", "--own")
    return machines


def checks(machine):
    """Return the verdict of each check that has a reason about a link."""
    found = machine.cli("doctor", "--json").json()["checks"]
    return {check["reason"]: check["ok"] for check in found if check["reason"].startswith("ssh-")}


def received(machine):
    messages = machine.json("inbox")["messages"]
    return {each["preview"]: each["msg_id"] for each in messages if each["sender"].startswith("human@")}


def logins(machine):
    return list((machine.home / STATE / "ssh").glob("login-*"))


def test_broker_is_unreachable_without_advertise(machines):
    _, box = machines
    assert box.probe("ports", "laptop.example").json() == [22]


def test_sends_wait_for_the_link_and_other_requests_name_it(hosts):
    laptop, box = hosts
    for machine in hosts:
        machine.ok("attach", "--name", "script", "--harness", "script")
    wait_until("each knows the other", lambda: all(len(each.json("list")["agents"]) == 4 for each in hosts))
    laptop.ok("disconnect", "box")
    box.ok("restart")
    wait_until("box knows why it has no broker", lambda: checks(box) == {"ssh-down": False})
    assert checks(laptop) == {"ssh-off": True}
    for sender, host in ((laptop, "box"), (box, "laptop")):
        to = f"human@{host}"
        sender.write("note.txt", "attached")
        sent = sender.ok("send", to, "plain")
        assert "ssh link" in " ".join((sent.text + sent.err).split())
        sender.ok("send", to, "with a file", "--attach", "note.txt")
        sender.sh(shlex.join([sys.executable, "-c", PROGRAM, to]))
        line = sender.ok("send", "--lines", given=json.dumps({"to": to, "text": "in a batch"}).encode()).json()
        assert bool(line.get("warnings")) == (sender is laptop)
        for words in (("send", "--live", to, "now"), ("ping", to), ("peek", f"script@{host}"), ("ask", to, "why?")):
            failed = sender.cli(*words)
            assert (failed.code, "ssh link" in " ".join(failed.err.split())) == (NO_BROKER, True)
    assert box.cli("broker", "check").code == NO_BROKER
    waiting = box.popen(box.command("send", "human@laptop", "awaited", "--wait", "--timeout", "5m"))
    wait_until("the awaited message is queued", lambda: box.json("status")["outstanding"] == 5)
    laptop.ok("connect", "box")
    wait_until("the messages arrive", lambda: (len(received(box)), len(received(laptop))) == (4, 5))
    laptop.ok("reply", received(laptop)["awaited"], "the answer")
    output, _ = waiting.communicate(timeout=120)
    assert (waiting.returncode, b"the answer" in output) == (0, True)


def test_a_tool_call_on_box_waits_for_the_link(hosts):
    laptop, box = hosts
    token = box.json("token", "create", "--name", "model")["token"]
    laptop.ok("disconnect", "box")
    wait_until("box knows why it has no broker", lambda: checks(box) == {"ssh-down": False})
    with box.popen("exec .fleettrio/bin/fleettrio mcp", FLEETTRIO_TOKEN=token) as server:
        (client := RawMcpClient(server)).initialize()
        result = client.call("fleet_send", to="human@laptop", text="from a tool", queue=False)
    assert not result["isError"], result
    laptop.ok("connect", "box")
    wait_until("it arrives", lambda: "model@box" in [each["sender"] for each in laptop.json("inbox")["messages"]])


def test_pings_pass_attachments_in_both_directions_and_no_session_is_lost(net, hosts):
    """The link has 1 Mbit/s, and its router has a long queue."""
    pairs = (hosts, hosts[::-1])
    sessions = [machine.log.count("session open") for machine in hosts]
    assert all(sessions)
    with contextlib.ExitStack() as stack:
        for machine in hosts:
            net.on_switch(f"tc qdisc add dev to-{machine.name} root tbf rate 1mbit burst 4k latency 30s")
            stack.callback(net.on_switch, f"tc qdisc del dev to-{machine.name} root")
            machine.sh("cat > file.bin", os.urandom(1_500_000))
        sends = [one.json("send", f"human@{other.name}", "a file", "--attach", "file.bin") for one, other in pairs]
        saving = []
        for (_, recipient), sent in zip(pairs, sends, strict=True):
            msg_id = sent["messages"][0]["msg_id"]
            wait_until("the message has arrived", lambda: recipient.cli("show", msg_id).code == 0)  # noqa: B023
            saving.append(stack.enter_context(recipient.popen(recipient.command("files", msg_id, "--to", "saved"))))
        while any(process.poll() is None for process in saving):
            for sender, recipient in pairs:
                sender.ok("ping", recipient.name)
            time.sleep(1)
    assert [process.returncode for process in saving] == [0, 0]
    for sender, recipient in pairs:
        assert (recipient.home / "saved" / "file.bin").read_bytes() == (sender.home / "file.bin").read_bytes()
    assert [machine.log.count("session open") for machine in hosts] == sessions


def test_lost_login_fails_doctor_and_notifies_only_the_opener(hosts):
    laptop, box = hosts
    keys = box.home / ".ssh/authorized_keys"
    allowed = keys.read_text()
    keys.write_text("")
    (laptop.home / "notified").unlink(missing_ok=True)
    laptop.sh(f"cd {STATE}/ssh; ssh -S login-* -O exit box")
    laptop.wait_link("box", "needs-login")
    assert checks(laptop) == {"ssh-needs-login": False}
    assert laptop.cli("status", "--check").code == FAILED
    wait_until("box is offline", lambda: laptop.json("list")["hosts"][1]["status"] == "unknown")
    wait_until("the user is notified", lambda: laptop.sh("cat notified", check=False).out)
    (notification,) = (laptop.home / "notified").read_text().splitlines()
    assert "fleettrio connect box" in notification
    assert not (box.home / "notified").exists()
    keys.write_text(allowed)
    laptop.ok("connect", "box")
    assert checks(laptop) == checks(box) == {}


def test_uninstall_closes_the_login_and_revoking_deletes_the_link(hosts):
    laptop, box = hosts
    box.ok("uninstall", "--yes")
    assert (box.home / STATE / "down").exists()
    assert logins(laptop)
    laptop.ok("uninstall", "--yes")
    assert not logins(laptop)
    laptop.ok("connect", "box")
    assert logins(laptop)
    laptop.ok("host", "revoke", "box", "--yes")
    assert (laptop.json("connect")["links"], logins(laptop)) == ([], [])
    laptop.ok("uninstall", "--purge", "--yes")
    assert not (laptop.home / STATE / "ssh").exists()
