"""An agent leads a team with nothing but the listed tools and the texts of their results."""

import contextlib
import json
import os
import re
import time

import pytest

from fleettrio.limits import MAX_POLL_S
from fleettrio.testing.hosts import COMMAND
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import attach
from tests.support.e2e.mcp_clients import raw_mcp_client
from tests.support.e2e.teams import grant
from tests.support.in_process import InProcessFleet

WORKER = """
n=$(sed -n 's/.*write part //p')
[ "$FLEETTRIO_SENDER" = lead@desk ] || exit 2
[ $((n % 8)) = 0 ] && mkdir "$0/tried-$n" && exit 1
touch "part-$n"
exec "$@" reply "$FLEETTRIO_MSG_ID" done
"""
"""Every eighth task fails the first time."""


@contextlib.contextmanager
def conversation(host, token, folder):
    """Yield a function that calls a listed tool with listed arguments, and returns only the text of its result."""
    with raw_mcp_client(host, token, cwd=folder) as client:
        client.initialize()
        listed = {tool["name"]: tool["inputSchema"] for tool in client.request("tools/list")["result"]["tools"]}

        def call(tool, **arguments):
            assert arguments.keys() <= listed[tool]["properties"].keys()
            result = client.call(tool, **arguments)
            assert not result["isError"], result
            return result["content"][0]["text"]

        yield call


def collect(call):
    """Poll for as long as the result says so, and return the ids of the tasks that were answered."""
    texts = [call("fleet_poll", wait_s=1)]
    while "call again" in texts[-1]:
        texts.append(call("fleet_poll", wait_s=1))
    return set(re.findall(r" answers (?:your request )?(\w{8})", "\n".join(texts)))


@pytest.mark.release
def test_lead_runs_40_tasks_with_failures_and_a_lost_context(repo, tmp_path):
    command = json.dumps(["sh", "-c", WORKER, str(tmp_path), *COMMAND])
    profile = f'[[profile]]\nname = "coder"\nruntime = "process"\nroots = ["/"]\nmax = 2\ncommand = {command}\n'
    tasks = [f"write part {number}" for number in range(1, 41)]
    with InProcessFleet("desk", standalone=True, more=profile) as fleet:
        token = fleet["desk"].ok("attach", "--name", "lead", "--json", cwd=repo.folder).json()["token"]
        with conversation(fleet["desk"], token, repo.folder) as call:
            assert re.search("profiles .*coder", call("fleet_list"))
            spawned = call("fleet_spawn", profile="coder", name="w", count=2, groups=["crew"], from_here=True)
            assert {"fleet_send", "fleet_fetch", "fleet_stop"} <= set(re.findall(r"\w+", spawned))
            for task in tasks[:32]:  # more round trips with one agent than the budget has
                sent = call("fleet_send", to="w-1", texts=[task])
                assert all(each in sent for each in collect(call))
            call("fleet_send", to="group:crew", any=True, texts=tasks[32:])

        with conversation(fleet["desk"], token, repo.folder) as call:
            team = "group:" + re.search(r"groups .*(crew)", call("fleet_list"))[1]
            listed = dict(re.findall(r'(?m)^(\w{8}) "(.*?)"', call("fleet_trace")))
            assert set(listed.values()) == {*tasks[7:32:8], *tasks[32:]}
            assert {listed[each] for each in collect(call)} == set(tasks[32:39])
            for key in re.findall(r"(?m) key (\S+)$", call("fleet_trace")):
                call("fleet_send", to=team, any=True, key=key, rerun_failed=True)
            assert len(collect(call)) == 5
            assert "0 open, 0 failed" in call("fleet_trace")
            branches = set(re.findall(r"fleet/[\w/-]+", call("fleet_fetch", agents=team)))
            call("fleet_stop", target=team)
            assert "crew" not in call("fleet_list")
    files = " ".join(repo.git("ls-tree", "--name-only", branch) for branch in branches)
    assert sorted(map(int, re.findall(r"part-(\d+)", files))) == [*range(1, 41)]


def test_failed_spawn_ends_a_poll_and_does_not_name_the_gateway(laptop, name, tmp_path):
    with raw_mcp_client(laptop, attach(laptop, name)) as client:
        client.initialize()
        result = client.call("fleet_spawn", profile="shell", host="box", cwd=str(tmp_path / "missing"), wait_s=0)
        began = time.monotonic()
        if not result["isError"]:  # the refusal is usually still on its way
            result = client.call("fleet_poll")
            assert result["structuredContent"]["not_delivered"]
    assert "gateway" not in result["content"][0]["text"]
    assert time.monotonic() - began < MAX_POLL_S


def test_advice_for_a_refused_built_in_profile_permits_it(repo, tmp_path, monkeypatch):
    program = tmp_path / "claude"
    program.write_text("#!/bin/sh\n")
    program.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    monkeypatch.setattr("fleettrio.daemon.agents.spawning.PROFILES_S", 0.2)
    with InProcessFleet("desk", "rack") as fleet:
        desk = fleet["desk"]
        grant(fleet, "desk", "manage:rack")
        token = desk.ok("attach", "--name", "lead", "--json", cwd=repo.folder).json()["token"]
        with raw_mcp_client(desk, token, cwd=repo.folder) as client:
            client.initialize()
            for host in fleet:
                spawn = ("spawn", f"claude@{host.name}", "--cwd", str(repo.folder))
                printed = desk.cli(*spawn, token=token)
                texts = [" ".join((printed.out.decode() + printed.err).split())]
                for from_here in (False, True):
                    result = client.call("fleet_spawn", profile="claude", host=host.name, from_here=from_here)
                    texts.append(result["content"][0]["text"])
                pattern = rf"\[\[profile]] with (.*) to {host.paths.config_file.name} on {host.name}"
                [keys] = {re.search(pattern, text)[1] for text in texts}
                [grants] = {tuple(re.findall(r"`fleettrio host grant (.*?)`", text)) for text in texts}

                profile = re.sub(r", | and ", "\n", keys).replace("FOLDER", str(repo.folder))
                with host.paths.config_file.open("a") as settings:
                    settings.write(f'[[profile]]\n{profile}\nruntime = "process"\n')  # this test has no terminal
                for words in grants:
                    grant(fleet, *words.split())
                wait_until("the host has read its profiles", lambda spawn=spawn: not desk.cli(*spawn, token=token).code)
