"""A host that ran standalone keeps its agents and messages when it joins or founds a fleet."""

import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from fleettrio.core.model.rows import Entity
from fleettrio.daemon.agents.launch.launcher import server_name
from fleettrio.daemon.store.integrity import check_store
from fleettrio.testing.agents.room import StandIn
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.waiting import wait_until
from fleettrio.transports.worker_token import worker_token
from tests.support.e2e.calls import attach, send, take_texts, view, wait_state
from tests.support.e2e.hooked_agent import HookedAgent
from tests.support.e2e.joining import addresses, join
from tests.support.e2e.mcp_clients import raw_mcp_client
from tests.support.e2e.workers import Worker, coder_config


@pytest.fixture
def fleet(broker, room):
    with Fleet(broker, "desk", later=["laptop"], env=room.env) as fleet:
        yield fleet


def standalone(fleet, name, more=""):
    host = fleet["laptop"]
    host.name = name
    host.configure(more=more)
    host.up()
    return host


@pytest.mark.parametrize("before", ["laptop", "desk"])
def test_agents_keep_their_names_tokens_and_messages(fleet, room, before):
    desk, host = fleet["desk"], standalone(fleet, before)
    worker, lead, reader = Worker(room, host), attach(host, "lead"), attach(host, "reader")
    worker.hold()
    running = send(host, "worker", "running", token=lead).msg_id
    wait_state(host, running, "injected", token=lead)
    queued = send(host, "worker", "queued", token=lead).msg_id
    unread = send(host, "reader", "unread", token=lead, key="once", claim=f"{before}:review").msg_id
    for_operator = send(host, "human", "for the operator", token=lead).msg_id
    send(host, f"reader@{before}", "scheduled", after_s=1_800)
    fence = host.ok("claim", "task", "--json", token=reader).json()["fence"]
    host.ok("pause", "lead")

    join(fleet, host, "laptop")

    assert addresses(host) == ["human@laptop", "lead@laptop", "reader@laptop", "worker@laptop"]
    assert host.agent("lead@laptop").paused
    host.ok("resume", "lead")
    (claim,) = host.ok("claim", "--list", "--json").json()["claims"]
    assert (claim["holder"], claim["fence"]) == ("reader@laptop", fence)
    assert send(host, "reader", "unread", token=lead, key="once", claim="laptop:review").msg_id == unread
    assert take_texts(host, None) == {"for the operator": for_operator}
    assert take_texts(host, reader) == {"unread": unread}
    host.ok("reply", unread, "read", token=reader)
    worker.release()
    for msg_id in (unread, running, queued):
        wait_state(host, msg_id, "answered", token=lead)
    sent = view(host, running, lead)
    assert (sent.sender, sent.recipient) == ("lead@laptop", "worker@laptop")
    journal = host.ok("trace", running, "--json").json()["journal"]
    assert {line["host"] for line in journal} == {"laptop"}
    assert {"injected", "answered"} <= {line["what"] for line in journal}

    wait_until("desk knows the agents", lambda: desk.agent("worker@laptop") and desk.agent("reader@laptop"))
    desk.ok("send", "worker@laptop", "remote task", "--wait", "--timeout", "90s")
    remote = send(desk, "reader@laptop", "remote").msg_id
    assert take_texts(host, reader) == {"remote": remote}
    host.ok("reply", remote, "done", token=reader)
    wait_state(desk, remote, "answered")
    assert (desk.status().refused, host.status().refused) == ({}, {})

    host.stop()
    check_store(host.paths.store)
    host.up({"FLEETTRIO_CLOCK_OFFSET_MS": "1800000"}, broker=("connected", "connecting"))
    assert list(take_texts(host, reader)) == ["scheduled"]


def test_running_programs_keep_their_tokens_files_and_panes(fleet, tmp_path):
    more = coder_config(tmp_path)
    desk, host = fleet["desk"], standalone(fleet, "ubuntu", more)
    spawn = host.ok("spawn", "coder", "--name", "coder", "--json").json()
    coder = wait_until("the agent is ready", lambda: host.agent("coder@ubuntu"))
    token = worker_token(host.operator_token, Entity(gid=coder.gid, name="", salt=b""), started=True)
    (pane,) = host_panes(host)
    stream = StandIn("", "", tmp_path / "stream.jsonl")
    talker = [sys.executable, "-P", "-m", "fleettrio.testing.agents.talker", "--log", str(stream.log), "--answer", "ok"]
    host.ok("attach", "--name", "stream", "--command", shlex.join(talker), "--stream")
    try:
        host.ok("send", "stream", "before", "--wait", "--timeout", "90s")
        reply = f'{shlex.quote(sys.executable)} -P -m fleettrio reply "$FLEETTRIO_MSG_ID" "$COLOUR"'
        command = shlex.join(["/bin/sh", "-c", reply])
        assert host.cli("attach", "--name", "paint", "--command", command, env={"COLOUR": "mauve"}).code == 0

        join(fleet, host, "laptop", more)

        wait_until("desk knows the agents", lambda: len(addresses_at(desk, "laptop")) == 4)
        for name in ("coder", "stream"):
            desk.ok("send", f"{name}@laptop", "after", "--wait", "--timeout", "90s")
        assert "mauve" in desk.ok("send", "paint@laptop", "which?", "--wait", "--timeout", "90s").text
        assert (len(stream.events("begun")), len(stream.turns())) == (1, 2)
        assert view(host, send(host, "human", "hello", token=token).msg_id, token).sender == "coder@laptop"
        assert host.ok("prune", "--json").json()["orphans"] == []
        host.ok("stop", spawn["messages"][0]["msg_id"])
        wait_until("the agent's program has ended", lambda: not Path(f"/proc/{pane}").exists())
        assert host.cli("send", "human", "hello", token=token).code != 0
    finally:
        host.cli("detach", "stream", "--forget")
        host.stop()


def host_panes(host):
    command = ["tmux", "-L", server_name(host.paths), "list-panes", "-a", "-F", "#{pane_pid}"]
    return subprocess.check_output(command, env=host.env, text=True).split()


def addresses_at(host, other):
    return [agent.address for agent in host.status().fleet.agents if agent.address.endswith(f"@{other}")]


def test_founding_a_fleet_keeps_agents_and_messages():
    with Fleet(None, "other", later=["desk"]) as fleet:
        host = fleet["desk"]
        host.up()
        reader = attach(host, "reader")
        sent = send(host, "reader", "before").msg_id
        host.ok("init", "--new-fleet", "home")
        host.kill()
        host.up()
        assert addresses(host) == ["human@desk", "reader@desk"]
        assert take_texts(host, reader) == {"before": sent}
        host.ok("reply", sent, "after", token=reader)
        assert list(take_texts(host, None)) == ["after"]


def test_a_message_that_failed_before_the_join_can_be_retried(fleet):
    host = standalone(fleet, "ubuntu", "[limits]\ninbox_messages = 1\n")
    reader = attach(host, "reader")
    send(host, "reader", "first")
    (failed,) = host.cli("send", "reader", "second", "--json").json()["messages"]
    assert failed["reason"] == "inbox-full"

    join(fleet, host, "laptop")

    host.ok("send", "--retry", failed["msg_id"], "second")
    assert take_texts(host, reader, 2)["second"] == failed["msg_id"]
    host.ok("reply", failed["msg_id"], "done", token=reader)
    wait_state(host, failed["msg_id"], "answered")
    host.stop()
    check_store(host.paths.store)


def test_a_backup_from_before_the_join_can_be_restored(fleet, tmp_path):
    host = standalone(fleet, "ubuntu")
    reader = attach(host, "reader")
    sent = send(host, "reader", "before").msg_id
    host.ok("backup", str(tmp_path / "backup.db"))
    join(fleet, host, "laptop")
    host.stop()
    host.ok("restore", str(tmp_path / "backup.db"))
    host.up()
    assert addresses(host) == ["human@laptop", "reader@laptop"]
    host.ok("resume", "laptop")
    assert take_texts(host, reader) == {"before": sent}


def test_a_turn_and_an_mcp_session_continue_across_the_join(fleet, room):
    host = standalone(fleet, "ubuntu")
    agent, bot = HookedAgent.start(room, host, "claude", "--hold"), attach(host, "bot")
    with raw_mcp_client(host, bot) as shim:
        shim.initialize()
        assert shim.call("fleet_list")["structuredContent"]["you"] == "bot@ubuntu"
        task = send(host, "claude", "think", token=bot).msg_id
        wait_state(host, task, "injected", token=bot)

        join(fleet, host, "laptop")

        assert shim.call("fleet_list")["structuredContent"]["you"] == "bot@laptop"
        agent.finish()
        wait_state(host, task, "answered", token=bot)
