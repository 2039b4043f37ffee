"""A host that ran standalone keeps its agents and messages when it joins or founds a fleet."""

import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from fleettrio.core.model.rows import Entity
from fleettrio.daemon.launch.launcher import server_name
from fleettrio.daemon.store.integrity import check_store
from fleettrio.testing.agents.room import StandIn
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.waiting import wait_until
from fleettrio.transports.worker_token import worker_token
from tests.support.e2e.hooked_agent import HookedAgent
from tests.support.e2e.joining import addresses, attach, call, join, send, shown, take, wait_state
from tests.support.e2e.mcp_clients import raw_mcp_client
from tests.support.e2e.workers import Worker, coder_config

pytestmark = pytest.mark.slow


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
    running = send(host, lead, "worker", "running")
    wait_state(host, lead, running, "injected")
    queued = send(host, lead, "worker", "queued")
    unread = send(host, lead, "reader", "unread", "--key", "once", "--claim", f"{before}:review")
    for_operator = send(host, lead, "human", "for the operator")
    send(host, None, f"reader@{before}", "scheduled", "--after", "30m")
    fence = call(host, "claim", "task", token=reader)["fence"]
    host.ok("pause", "lead")

    join(fleet, host, "laptop")

    assert addresses(host) == ["human@laptop", "lead@laptop", "reader@laptop", "worker@laptop"]
    assert host.agent("lead@laptop").paused
    host.ok("resume", "lead")
    (claim,) = call(host, "claim", "--list")["claims"]
    assert (claim["holder"], claim["fence"]) == ("reader@laptop", fence)
    assert send(host, lead, "reader", "unread", "--key", "once", "--claim", "laptop:review") == unread
    assert take(host, None) == {"for the operator": for_operator}
    assert take(host, reader) == {"unread": unread}
    host.ok("reply", unread, "read", token=reader)
    worker.release()
    for msg_id in (unread, running, queued):
        wait_state(host, lead, msg_id, "answered")
    view = shown(host, lead, running)
    assert (view["sender"], view["recipient"]) == ("lead@laptop", "worker@laptop")
    journal = call(host, "trace", running)["journal"]
    assert {line["host"] for line in journal} == {"laptop"}
    assert {"injected", "answered"} <= {line["what"] for line in journal}

    wait_until("desk knows the agents", lambda: desk.agent("worker@laptop") and desk.agent("reader@laptop"))
    desk.ok("send", "worker@laptop", "remote task", "--wait", "--timeout", "90s")
    remote = send(desk, None, "reader@laptop", "remote")
    assert take(host, reader) == {"remote": remote}
    host.ok("reply", remote, "done", token=reader)
    wait_state(desk, None, remote, "answered")
    assert (desk.status().refused, host.status().refused) == ({}, {})

    host.stop()
    check_store(host.paths.store)
    host.up({"FLEETTRIO_CLOCK_OFFSET_MS": "1800000"}, broker=("connected", "connecting"))
    assert list(take(host, reader)) == ["scheduled"]


def test_running_programs_keep_their_tokens_files_and_panes(fleet, tmp_path):
    more = coder_config(tmp_path)
    desk, host = fleet["desk"], standalone(fleet, "ubuntu", more)
    spawn = call(host, "spawn", "coder", "--name", "coder")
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
        assert shown(host, token, send(host, token, "human", "hello"))["sender"] == "coder@laptop"
        assert call(host, "prune")["orphans"] == []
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
        sent = send(host, None, "reader", "before")
        host.ok("init", "--new-fleet", "home")
        host.kill()
        host.up()
        assert addresses(host) == ["human@desk", "reader@desk"]
        assert take(host, reader) == {"before": sent}
        host.ok("reply", sent, "after", token=reader)
        assert list(take(host, None)) == ["after"]


def test_a_message_that_failed_before_the_join_can_be_retried(fleet):
    host = standalone(fleet, "ubuntu", "[limits]\ninbox_messages = 1\n")
    reader = attach(host, "reader")
    send(host, None, "reader", "first")
    (failed,) = host.cli("send", "reader", "second", "--json").json()["messages"]
    assert failed["reason"] == "inbox-full"

    join(fleet, host, "laptop")

    host.ok("send", "--retry", failed["msg_id"], "second")
    assert take(host, reader, 2)["second"] == failed["msg_id"]
    host.ok("reply", failed["msg_id"], "done", token=reader)
    wait_state(host, None, failed["msg_id"], "answered")
    host.stop()
    check_store(host.paths.store)


def test_a_backup_from_before_the_join_can_be_restored(fleet, tmp_path):
    host = standalone(fleet, "ubuntu")
    reader = attach(host, "reader")
    sent = send(host, None, "reader", "before")
    host.ok("backup", str(tmp_path / "backup.db"))
    join(fleet, host, "laptop")
    host.stop()
    host.ok("restore", str(tmp_path / "backup.db"))
    host.up()
    assert addresses(host) == ["human@laptop", "reader@laptop"]
    assert take(host, reader) == {"before": sent}


def test_a_turn_and_an_mcp_session_continue_across_the_join(fleet, room):
    host = standalone(fleet, "ubuntu")
    agent, bot = HookedAgent.start(room, host, "claude", "--hold"), attach(host, "bot")
    with raw_mcp_client(host, bot) as shim:
        shim.initialize()
        assert shim.call("fleet_list")["structuredContent"]["you"] == "bot@ubuntu"
        task = send(host, bot, "claude", "think")
        wait_state(host, bot, task, "injected")

        join(fleet, host, "laptop")

        assert shim.call("fleet_list")["structuredContent"]["you"] == "bot@laptop"
        agent.finish()
        wait_state(host, bot, task, "answered")
