"""The backups of every release still restore, and a released home can be rebuilt after an upgrade."""

import shutil

import pytest

from fleettrio.errors import FAILED
from fleettrio.testing.waiting import wait_until
from tests.compat.releases import RELEASES, each_of, sampled
from tests.support.e2e.calls import attach, send, take_texts
from tests.support.e2e.machines import free_port, invite, kill_services, machine, stopped
from tests.support.e2e.teams import new_project
from tests.support.stored_runs import stored_run


@each_of("0.2")  # the first release with `backup`
def test_released_backup_restores_next_to_a_copy_of_the_keys(released, tmp_path):
    file = str(tmp_path / "backup.db")
    with machine("old") as old, machine("new") as new:
        old.env["PYTHONPATH"] = str(released)
        old.ok("up")
        reader = attach(old, "reader")
        queued = send(old, "reader", "saved").msg_id
        old.ok("backup", file)
        old.ok("down")

        assert (new.cli("restore", file).code, new.paths.store.exists()) == (FAILED, False)
        shutil.copytree(old.paths.keys_dir, new.paths.keys_dir)
        new.paths.state_dir.chmod(0o700)
        new.ok("restore", file)
        new.ok("up")
        assert new.ok("resume", "--all", "--json").json()["resumed"]
        assert take_texts(new, reader) == {"saved": queued}


@pytest.mark.parametrize(
    ("released", "is_its_own"),
    [*sampled(RELEASES, False), *sampled([*RELEASES][2:], True)],
    indirect=["released"],
)
def test_home_of_a_release_is_rebuilt_from_its_own_backup_or_a_new_one(released, is_its_own, current, tmp_path):
    file = str(tmp_path / "backup.db")
    with machine("old") as old, machine("new") as new:
        old.env["PYTHONPATH"] = str(released)
        old.ok("up")
        reader = attach(old, "reader")
        queued = send(old, "reader", "saved").msg_id
        old.env["PYTHONPATH"] = str(released if is_its_own else current)
        old.ok("backup", file)
        old.ok("down")

        new.ok("restore", file)
        new.ok("up")
        assert new.ok("resume", "--all", "--json").json()["resumed"]
        assert take_texts(new, reader) == {"saved": queued}


@pytest.mark.release
@each_of("0.2")
def test_released_managed_broker_is_rebuilt_with_its_logins(released, current, tmp_path):
    file = str(tmp_path / "backup.db")
    with machine("desk") as desk, machine("box") as box, machine("desk") as new:
        desk.env["PYTHONPATH"] = box.env["PYTHONPATH"] = str(released)
        desk.ok("init", "--host", "desk")
        desk.ok("up", "--with-broker", "--advertise", "127.0.0.1", "--port", str(free_port()))
        box.ok("join", invite(desk, "box"))
        desk.env["PYTHONPATH"] = str(current)
        desk.ok("backup", file)
        box.env["PYTHONPATH"] = str(current)
        with stopped(box):
            kill_services(desk)
            new.ok("restore", file)
            new.ok("up", "--wait-ready")
        reader = attach(new, "reader", seen_from=box)
        wait_until("the member is back", lambda: box.status().broker == "connected")
        sent = send(box, "reader@desk").msg_id
        assert take_texts(new, reader) == {"hello": sent}


@pytest.mark.release
@each_of("0.6")  # the last release with an older schema
def test_release_refuses_a_backup_of_a_newer_schema_and_keeps_none_of_it(released, tmp_path):
    file = str(tmp_path / "backup.db")
    with machine("old") as old, machine("new") as new:
        new.ok("up")
        stored_run(new.paths, new_project(tmp_path))
        new.ok("backup", file)
        old.env["PYTHONPATH"] = str(released)
        assert "newer" in old.cli("restore", file).err
        assert (old.paths.key_file.exists(), old.paths.store.exists()) == (False, False)
