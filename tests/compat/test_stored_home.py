"""The attachments, pool tasks, launch records and full backup that release 0.3.0 stored are whole and usable."""

import os
import signal
import types

import pytest

from fleettrio._util.processes import arguments_of, environment_of, is_running
from fleettrio.testing.agents.room import TmuxRoom
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.waiting import wait_until
from tests.compat.releases import BODY, installed, restart_with
from tests.support.e2e.calls import attach, call, send, take, take_texts, wait_state
from tests.support.e2e.files import MIB, HeldChunks, digest_of, send_file, take_digests, wait_arrived
from tests.support.e2e.machines import machine
from tests.support.e2e.user_terminal import Workstation

PROFILE = '[[profile]]\nname = "spawned"\ncommand = ["claude", "--model", "big"]\nharness = "claude"\ncwd = "{}"\n'


def converse(station, name):
    """Give the agent a turn, by which its session is known."""
    send(station.host, name, "hello")
    station.wait_saw(station.wait_agent(name), "hello")
    return station.wait_agent(name, "idle", where=lambda agent: agent.session)


def store_agents(station):
    host = station.host
    host.ok("setup", "claude", "--yes")
    host.ok("spawn", "spawned")
    for harness in ("claude", "codex"):
        command = (harness, "--detach", "--name", harness, "--", "--model", "big")
        started = host.cli(*command, cwd=station.work, env={"CODEX_HOME": str(station.folder / "codex")})
        assert started.code == 0, started.err
    return [converse(station, name) for name in ("spawned", "claude", "codex")]


def store_messages(host, home):
    home.reader, home.worker = attach(host, "reader"), attach(host, "worker", role="builder")
    home.read = send_file(host, "reader", 100)
    assert take_digests(host, home.reader) == [home.read]
    home.unread = send_file(host, "reader", 3 * MIB)
    home.begun = send(host, "role:builder", "begun", any=True).msg_id
    take(host, home.worker)
    host.ok("pause", "worker")
    home.tasks = [send_file(host, "role:builder", size, any=True) for size in (MIB, 1)]


@pytest.fixture(scope="module")
def home(current):
    """A home that the release filled and backed up before a power cut. Each test uses other parts of it."""
    with TmuxRoom() as room:
        station = Workstation(room)
        host = station.host
        host.env["PYTHONPATH"] = str(installed("0.3"))
        with station:
            host.configure(more=PROFILE.format(station.work))
            host.up()
            assert host.status().version == "0.3.0"
            home = types.SimpleNamespace(station=station, host=host, backup=station.folder / "backup.db")
            home.agents = store_agents(station)
            store_messages(host, home)
            host.ok("backup", str(home.backup))
            host.kill()
            for agent in home.agents:
                os.kill(agent.pid, signal.SIGKILL)
            wait_until("the agents have exited", lambda: not any(is_running(agent.pid) for agent in home.agents))
            host.end_panes()
            host.env["PYTHONPATH"] = str(current)
            host.up()
            yield home


def test_attachments_are_whole(home):
    assert take_digests(home.host, home.reader) == [home.unread]
    for msg_id, digest in (home.read, home.unread):
        assert {digest_of(home.host, msg_id, token) for token in (home.reader, None)} == {digest}


def test_pool_tasks_are_delivered_once_and_in_order(home):
    host = home.host
    call(host, "reply", home.worker, re=home.begun, body=b"done")
    host.ok("resume", "worker")
    for task in home.tasks:
        assert take_digests(host, home.worker) == [task]
        call(host, "reply", home.worker, re=task[0], body=b"done")
    for msg_id in (home.begun, *dict(home.tasks)):
        assert wait_state(host, msg_id, "answered").recipient == "worker@alpha"
    assert take(host, home.worker, 0) == []


def test_agents_are_relaunched_with_their_sessions_and_settings(home):
    station, results = home.station, home.host.cli("relaunch", "--json")
    outcomes = {one["name"]: (one["outcome"], bool(one["detail"])) for one in results.json()["agents"]}
    # The detail warns that this release did not record the provider.
    assert (results.code, outcomes) == (0, {agent.name: ("resumed", True) for agent in home.agents}), results
    for before in home.agents:
        after = converse(station, before.name)
        assert (after.gid, station.events(after, "begun")[0]["session"]) == (before.gid, before.session)
        assert "--model big" in " ".join(arguments_of(after.pid))
    assert environment_of(station.wait_agent("codex").pid)["CODEX_HOME"] == str(station.folder / "codex")


def test_full_backup_rebuilds_the_host(home, current):
    def keys(host):
        return {file.name: file.read_bytes() for file in host.paths.keys_dir.glob("[!.]*") if file.is_file()}

    with machine("alpha") as new:
        new.env["PYTHONPATH"] = str(current)
        new.ok("restore", str(home.backup))
        assert keys(new) == keys(home.host)
        for name in ("config_file", "fleet_file"):
            assert getattr(new.paths, name).read_bytes() == getattr(home.host.paths, name).read_bytes()
        new.ok("up")
        assert [new.agent(agent.address).gid for agent in home.agents] == [agent.gid for agent in home.agents]
        assert new.ok("show", home.read[0], "--body").out == b"see the file"
        assert {wait_state(new, msg_id, "unconfirmed").reason for msg_id in dict(home.tasks)} == {"ledger-lost"}
        sent = send(new, "reader", BODY).msg_id
        assert take_texts(new, home.reader)[BODY] == sent


@pytest.mark.release
def test_transfers_continue_after_an_upgrade(broker, current):
    with Fleet(broker, "alpha", "beta", env={"PYTHONPATH": str(installed("0.3"))}) as fleet:
        alpha, beta = fleet["alpha"], fleet["beta"]
        reader = attach(beta, "reader", seen_from=alpha)
        received = send_file(alpha, "reader@beta", MIB)
        wait_arrived(beta, received[0], MIB)
        with HeldChunks(fleet, beta) as chunks:
            partial = send_file(alpha, "reader@beta", 5 * MIB)
            chunks.release(1)
            wait_arrived(beta, partial[0], 1)
            restart_with(alpha, current)
            restart_with(beta, current)
        assert take_digests(beta, reader, 2) == [received, partial]
        assert digest_of(alpha, received[0]) == received[1]
