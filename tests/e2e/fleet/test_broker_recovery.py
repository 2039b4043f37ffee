"""The managed broker's owner recovers from faults by following what the commands print."""

import json
import os
import re
import resource
import shlex
import shutil
import signal
import socket
import subprocess
import time
from pathlib import Path

import psutil
import pytest

from fleettrio.cli.admin.managed_broker import broker_pid
from fleettrio.deploy.broker.admin import find_broker
from fleettrio.deploy.broker.installation import server_folder
from fleettrio.deploy.broker.running import is_ready, read_record
from fleettrio.deploy.broker.settings import files_of
from fleettrio.errors import FAILED, NO_BROKER
from fleettrio.testing.hosts import COMMAND
from fleettrio.testing.waiting import BOUND_S, wait_until
from fleettrio.wire.signing import SKEW_MS
from tests.support.e2e.calls import attach, send, take_texts, wait_state
from tests.support.e2e.machines import free_port, invite, machine


@pytest.fixture
def desk():
    with machine("desk") as host:
        yield host


def with_broker():
    return "up", "--with-broker", "--host", "desk", "--advertise", "127.0.0.1", "--port", str(free_port())


def problems(host):
    return {check["reason"] for check in host.cli("doctor", "--json").json()["checks"] if not check["ok"]}


def test_rebuild_keeps_logins_queues_and_old_data_and_senders_learn_what_was_lost(desk):
    files = files_of(desk.paths)
    with machine("box") as box:
        desk.ok(*with_broker())
        box.ok("join", invite(desk, "box"))
        reader = attach(box, "reader", seen_from=desk)
        box.ok("down")
        lost, sent_at = send(desk, "reader@box", "lost").msg_id, time.monotonic()
        assert desk.cli("broker", "rebuild").code == FAILED  # it is running
        desk.ok("down")
        (files.data_folder / "version").write_text("99.0.0")
        refused = desk.cli("up")
        assert (refused.code, "fleettrio broker rebuild" in refused.err) == (NO_BROKER, True)
        assert "broker-data-refused" in problems(desk)
        before = {file.relative_to(files.data_folder) for file in files.data_folder.rglob("*")}

        time.sleep(max(0, sent_at + SKEW_MS / 1000 - time.monotonic()))  # a later message could be on either side
        desk.ok("broker", "rebuild")
        (old,) = files.folder.glob("data-*")
        assert {file.relative_to(old) for file in old.rglob("*")} >= before
        later = send(desk, "reader@box", "later").msg_id
        box.ok("up", "--wait-ready")
        assert wait_state(desk, lost, "failed").reason == "broker-rebuilt"
        desk.ok("send", "--retry", lost)
        assert take_texts(box, reader, 2) == {"later": later, "lost": lost}
        wait_state(desk, lost, "drained")


def test_logins_that_cannot_be_read_are_given_up_only_on_request(desk):
    files = files_of(desk.paths)
    desk.ok(*with_broker())
    desk.ok("down")
    for file in (files.logins_file, *files.data_folder.glob("*/rabbit_user.*")):
        file.unlink()
    assert desk.cli("broker", "rebuild").code == FAILED
    assert not any(files.folder.glob("data-*"))
    desk.ok("broker", "rebuild", "--without-logins")
    assert list(find_broker(desk.paths).list_logins()) == ["desk"]


def test_node_is_restarted_after_a_crash_even_if_the_first_attempts_fail(desk):
    files = files_of(desk.paths)
    desk.ok(*with_broker())
    supervisor, record = broker_pid(desk.paths), read_record(files)
    os.kill(supervisor, signal.SIGSTOP)
    try:
        psutil.Process(record.processes[-1]).kill()
        taken = wait_until("the port is free", lambda: listen(record.settings.port))
    finally:
        os.kill(supervisor, signal.SIGCONT)
    with taken:
        wait_until("a restart has failed", lambda: files.log_file.read_text().count("restarting in") > 1)
    wait_until("the node is back", lambda: is_ready(files) and desk.status().broker == "connected", 3 * BOUND_S)
    assert broker_pid(desk.paths) == supervisor

    psutil.Process(read_record(files).processes[-1]).kill()
    desk.ok("down")
    assert (broker_pid(desk.paths), read_record(files)) == (0, None)


def listen(port):
    try:
        return socket.create_server(("127.0.0.1", port))
    except OSError:
        return None


def test_open_file_limit_is_raised_and_doctor_warns_near_it(desk):
    hard, files = 400, files_of(desk.paths)
    desk.ok("init", "--host", "desk")
    subprocess.run(
        [*COMMAND, *with_broker()],
        env={**desk.env, "FLEETTRIO_TOKEN": desk.operator_token},
        preexec_fn=lambda: resource.setrlimit(resource.RLIMIT_NOFILE, (128, hard)),
        check=True,
    )
    assert "broker-open-files" not in problems(desk)
    record = read_record(files)
    count = hard - 30 - psutil.Process(record.processes[-1]).num_fds()
    hold = f'put(files, [{{ok, _}} = file:open("/dev/null", [raw]) || _ <- lists:seq(1, {count})])'
    holder = f"fun() -> {hold}, Caller ! done, timer:sleep(infinity) end"
    record.node.evaluate(f"Caller = self(), spawn({holder}), receive done -> ok end.", limit_s=BOUND_S)
    assert "broker-open-files" in problems(desk)


@pytest.mark.parametrize("folder", [".", "state/broker"])
def test_the_first_error_repairs_all_loose_modes(desk, folder):
    desk.ok(*with_broker())
    desk.ok("down")
    subprocess.run(["chmod", "-R", "g+rwX", desk.paths.config_dir / folder], check=True)
    refused = desk.cli("up")
    assert refused.code
    subprocess.run(shlex.split(re.search("chmod .*", refused.err)[0]), check=True)
    desk.ok("up", "--wait-ready")


def test_shims_that_need_the_users_home_are_resolved(desk, tmp_path):
    shims = tmp_path / "shims"
    shims.mkdir()
    real = {name: shutil.which(name) for name in ("erl", "epmd", "escript")}
    real |= {name: f"{server_folder()}/{name}" for name in ("rabbitmq-server", "rabbitmqctl")}
    for name, program in real.items():
        (tmp_path / name).write_text(program)
        (shims / name).write_text(f'#!/bin/sh\nprogram=$(cat "$HOME/{name}") || exit 126\nexec "$program" "$@"\n')
        (shims / name).chmod(0o700)
    desk.env |= {"HOME": str(tmp_path), "PATH": f"{shims}:{desk.env['PATH']}", "RABBITMQ_SBIN": str(shims)}
    desk.ok(*with_broker())
    settings = json.loads(files_of(desk.paths).settings_file.read_bytes())
    assert shims not in (Path(settings["server_folder"]), Path(settings["erlang_folder"]))
    assert desk.status().broker == "connected"
