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

from fleettrio._util.locks import lock_holder
from fleettrio._util.processes import suspend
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

OPEN_FILES = 400


@pytest.fixture(scope="module")
def shims(tmp_path_factory):
    """A folder with programs that work only while its parent is the home folder, like those of a version manager."""
    home = tmp_path_factory.mktemp("home")
    shims = home / "shims"
    shims.mkdir()
    real = {name: shutil.which(name) for name in ("erl", "epmd", "escript")}
    real |= {name: f"{server_folder()}/{name}" for name in ("rabbitmq-server", "rabbitmqctl")}
    for name, program in real.items():
        (home / name).write_text(program)
        (shims / name).write_text(f'#!/bin/sh\nprogram=$(cat "$HOME/{name}") || exit 126\nexec "$program" "$@"\n')
        (shims / name).chmod(0o700)
    return shims


@pytest.fixture(scope="module")
def owners(shims):
    """The owner that the tests share. It is in a list, because a shared `Host` would have to be left running."""
    with machine("desk") as host:
        host.env |= {"HOME": str(shims.parent), "PATH": f"{shims}:{host.env['PATH']}", "RABBITMQ_SBIN": str(shims)}
        host.ok("init", "--host", "desk")
        up_with_few_files(host, "--with-broker", "--advertise", "127.0.0.1", "--port", str(free_port()))
        yield [host]


@pytest.fixture
def desk(owners):
    """The owner, running or stopped. The tests are in the order that needs the fewest starts of its broker."""
    return owners[0]


def up_with_few_files(host, *options):
    subprocess.run(
        [*COMMAND, "up", *options],
        env={**host.env, "FLEETTRIO_TOKEN": host.operator_token},
        preexec_fn=lambda: resource.setrlimit(resource.RLIMIT_NOFILE, (128, OPEN_FILES)),
        check=True,
    )


def problems(host):
    return {check["reason"] for check in host.cli("doctor", "--json").json()["checks"] if not check["ok"]}


def listen(port):
    try:
        return socket.create_server(("127.0.0.1", port))
    except OSError:
        return None


def test_shims_that_need_the_users_home_are_resolved(desk, shims):
    desk.ok("up", "--wait-ready")
    settings = json.loads(files_of(desk.paths).settings_file.read_bytes())
    assert shims not in (Path(settings["server_folder"]), Path(settings["erlang_folder"]))
    assert desk.status().broker == "connected"


def test_open_file_limit_is_raised_and_doctor_warns_near_it(desk):
    files = files_of(desk.paths)
    if not is_ready(files) or read_record(files).open_files != OPEN_FILES:
        desk.ok("down")
        up_with_few_files(desk, "--wait-ready")
    assert "broker-open-files" not in problems(desk)
    record = read_record(files)
    count = OPEN_FILES - 30 - psutil.Process(record.processes[-1]).num_fds()
    hold = f'put(files, [{{ok, _}} = file:open("/dev/null", [raw]) || _ <- lists:seq(1, {count})])'
    holder = f"fun() -> register(holder, self()), {hold}, Caller ! done, timer:sleep(infinity) end"
    record.node.evaluate(f"Caller = self(), spawn({holder}), receive done -> ok end.", limit_s=BOUND_S)
    assert "broker-open-files" in problems(desk)
    record.node.evaluate("exit(whereis(holder), kill).", limit_s=BOUND_S)


def test_node_is_restarted_after_a_crash_even_if_the_first_attempts_fail(desk):
    files = files_of(desk.paths)
    desk.ok("up", "--wait-ready")
    supervisor, record = broker_pid(desk.paths), read_record(files)
    suspend(supervisor)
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


def test_the_first_error_repairs_all_loose_modes_and_a_taken_port_stops_only_the_broker(desk):
    for folder in (desk.paths.config_dir, files_of(desk.paths).folder):
        desk.ok("down")
        assert not lock_holder(desk.paths.store)
        assert not broker_pid(desk.paths)
        subprocess.run(["chmod", "-R", "g+rwX", folder], check=True)
        refused = desk.cli("up")
        assert refused.code
        subprocess.run(shlex.split(re.search("chmod .*", refused.err)[0]), check=True)
        assert [file for file in desk.paths.state_dir.rglob("*") if file.stat().st_mode & 0o070] == []

    desk.ok("down")
    with socket.create_server(("127.0.0.1", files_of(desk.paths).read_settings().port)):
        assert desk.cli("up").code == NO_BROKER
        assert lock_holder(desk.paths.store)
    desk.ok("up", "--wait-ready")


def test_rebuild_keeps_logins_queues_and_old_data_and_senders_learn_what_was_lost(desk):
    files = files_of(desk.paths)
    earlier = set(files.folder.glob("data-*"))
    with machine("box") as box:
        desk.ok("up", "--wait-ready")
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
        (old,) = set(files.folder.glob("data-*")) - earlier
        assert {file.relative_to(old) for file in old.rglob("*")} >= before
        later = send(desk, "reader@box", "later").msg_id
        box.ok("up", "--wait-ready")
        assert wait_state(desk, lost, "failed").reason == "broker-rebuilt"
        desk.ok("send", "--retry", lost)
        assert take_texts(box, reader, 2) == {"later": later, "lost": lost}
        wait_state(desk, lost, "drained")


def test_logins_that_cannot_be_read_are_given_up_only_on_request(desk):
    files = files_of(desk.paths)
    earlier = set(files.folder.glob("data-*"))
    desk.ok("down")
    for file in (files.logins_file, *files.data_folder.glob("*/rabbit_user.*")):
        file.unlink()
    assert desk.cli("broker", "rebuild").code == FAILED
    assert set(files.folder.glob("data-*")) == earlier
    desk.ok("broker", "rebuild", "--without-logins")
    assert list(find_broker(desk.paths).list_logins()) == ["desk"]
