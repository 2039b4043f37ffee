"""A home that is renamed or copied works at its new path."""

import shutil
import subprocess

import pytest

from fleettrio.config.settings import load_config
from fleettrio.errors import FAILED
from fleettrio.testing.hosts import Host, clean_environment
from fleettrio.testing.rendezvous import BRIDGE
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import attach, failing_checks, send, take_texts, wait_ping, wait_state
from tests.support.e2e.machines import free_port, invite, kill_services, machine, move_home
from tests.support.e2e.teams import PROFILE, new_project, spawn_here, team_fleet, worktree_of, worktrees
from tests.support.ssh.network import STATE, add_machine, allow_login, network
from tests.support.user_systemd import user_systemd


def test_a_moved_owner_and_a_moved_member_keep_their_broker_logins_and_queued_messages(tmp_path):
    with machine("desk") as desk, machine("box") as box:
        desk.ok("up", "--with-broker", "--host", "desk", "--advertise", "127.0.0.1", "--port", str(free_port()))
        box.ok("join", invite(desk, "box"))
        reader = attach(box, "reader", seen_from=desk)
        box.ok("down")
        queued = send(desk, "reader@box", "at the broker").msg_id
        wait_state(desk, queued, "confirmed", "waiting")
        desk.ok("down")
        old = [host.paths.config_dir for host in (desk, box)]
        move_home(desk, tmp_path / "the owner's home")
        move_home(box, tmp_path / "member")

        desk.ok("up", "--wait-ready")
        box.ok("restart", "--wait-ready")
        assert take_texts(box, reader) == {"at the broker": queued}
        wait_ping(box, "desk")
        assert failing_checks(desk) == failing_checks(box) == []
        assert not any(folder.exists() for folder in old)

        desk.ok("down")
        move_home(desk, old[0])
        desk.ok("up", "--with-broker")
        wait_ping(box, "desk")


def test_worktrees_of_a_moved_home_can_be_used_fetched_and_removed(broker, tmp_path):
    sent, own = new_project(tmp_path, "sent"), new_project(tmp_path, "own")
    with team_fleet(broker) as fleet:
        laptop, box = fleet["laptop"], fleet["box"]
        spawn_here(laptop, sent, "--name", "remote")
        box.ok("spawn", "shell", "--name", "local", "--cwd", str(own.folder), "--worktree")
        laptop.ok("send", "remote@box", "echo before > before", "--wait")
        box.ok("down")
        move_home(box, tmp_path / "moved")
        try:
            box.ok("up", "--wait-ready")
            wait_ping(laptop, "box")
            laptop.ok("send", "remote@box", "echo after > after", "--wait")
            [fetched] = laptop.ok("fetch", "remote@box", "--json", cwd=sent.folder).json()["agents"]
            assert {"before", "after"} <= set(sent.git("ls-tree", "--name-only", fetched["branch"]).split())
            assert f"worktree {worktree_of(box, 'local').folder}\n" in own.git("worktree", "list", "--porcelain")
            laptop.ok("stop", "remote@box", cwd=sent.folder)
            box.ok("stop", "local")
            assert worktrees(box) == []
        finally:
            kill_services(box)


@pytest.fixture
def solo(tmp_path):
    """A stopped standalone host."""
    host = Host("solo", tmp_path / "old")
    host.configure()
    try:
        host.ok("up")
        host.ok("down")
        yield host
    finally:
        kill_services(host)


def test_only_the_settings_that_name_moved_files_change(solo, tmp_path):
    old, new = solo.paths.config_dir, tmp_path / "old and new"
    settings = '# mine\n[log]\nfile = "{home}/own.log"\n' + PROFILE.replace(
        '"/"', '"{home}/work", "{old}er", "{old}/left"'
    )
    solo.paths.config_file.write_text(settings.format(home=old, old=old))
    move_home(solo, new)
    (old / "left").mkdir(parents=True)
    solo.ok("up")
    assert solo.paths.config_file.read_text() == settings.format(home=new, old=old)
    assert (new / "own.log").exists()
    assert [entry.name for entry in old.iterdir()] == ["left"]


def test_a_moved_bridge_follows_its_home(solo, tmp_path):
    old, new = solo.paths.config_dir, tmp_path / "new"
    subprocess.run([*BRIDGE, "init", "--host", "solo"], env=solo.env, check=True, capture_output=True)
    move_home(solo, new)
    solo.ok("up")
    wrapper = (solo.paths.default_bridge_root / "bridge/bot-send").read_text()
    assert (str(new) in wrapper, str(old) in wrapper) == (True, False)


def test_a_copy_uses_its_own_files_and_leaves_the_original_alone(solo, tmp_path):
    old, new = solo.paths.config_dir, tmp_path / "copy"
    solo.configure(more=f'[log]\nfile = "{old}/own.log"')
    before = solo.paths.config_file.read_text()
    shutil.copytree(old, new, ignore=shutil.ignore_patterns("*.sock"))
    copy = Host("solo", new)
    try:
        assert str(old) in "".join(copy.ok("up").err.split())
        assert load_config(copy.env).log.file == str(new / "own.log")
        assert solo.paths.config_file.read_text() == before
        old.rename(tmp_path / "retired")
        copy.ok("restart")
        assert str(old) not in copy.ok("restart").err
    finally:
        kill_services(copy)


def test_another_name_for_the_same_home_changes_nothing(solo, tmp_path):
    solo.configure(more=f'[log]\nfile = "{solo.paths.config_dir}/own.log"')
    before = solo.paths.config_file.read_text()
    (tmp_path / "alias").symlink_to(solo.paths.config_dir)
    Host("solo", tmp_path / "alias").ok("up")
    assert solo.paths.config_file.read_text() == before


@pytest.mark.needs_root
def test_services_follow_a_moved_home(home):
    with user_systemd(home) as systemd:
        desk = Host("desk", home / "old", clean_environment() | systemd.env)
        desk.ok("service", "install")
        [before] = systemd.enabled()
        desk.ok("down")
        move_home(desk, home / "new")
        (home / "old").symlink_to(home / "new")
        desk.ok("up")
        [service] = desk.ok("service", "status", "--json").json()["services"]
        assert systemd.enabled() == [file.name for file in systemd.units.glob("*.service")] == [service["name"]]
        assert service["name"] != before

        (home / "old").unlink()
        systemd.shut_down()
        systemd.boot()
        wait_until("it starts at boot", lambda: desk.cli("status").code == 0)

        systemd.shut_down()
        move_home(desk, home / "third")
        assert "`fleettrio service install`" in desk.ok("up").err
        assert (systemd.enabled(), desk.cli("service", "status").code) == ([], FAILED)


def test_links_return_after_either_end_has_moved_from_the_default_folders():
    def move(host):
        host.ok("down")
        host.sh(f"mv .config/fleettrio moved; mv {STATE} moved/state; echo export FLEETTRIO_HOME=~/moved >> .profile")
        host.sh(f"mkdir -p {STATE}/keys; cp moved/state/keys/operator.token {STATE}/keys")  # for `SshMachine.command`
        host.env["FLEETTRIO_HOME"] = str(host.home / "moved")

    with network("laptop", "box") as net:
        laptop, box = add_machine(net, "laptop"), add_machine(net, "box")
        allow_login(laptop, box)
        laptop.ok("connect", "box")
        move(laptop)
        laptop.ok("up", "--wait-ready")
        laptop.wait_ping("box")

        move(box)
        laptop.ok("connect", "box")
        laptop.wait_ping("box")
        assert not (box.home / STATE / "run").exists()
