"""Logins that need the user: a passphrase, a password, an agent and an approval."""

import subprocess
import time

import pytest

from fleettrio.testing.waiting import wait_until
from tests.e2e.network import USER
from tests.support.ssh.network import add_machine, allow_login, drop_logins, network, sshd_log

SECRET = "open sesame"


@pytest.fixture(scope="module")
def net():
    with network("laptop", "keyed", "guarded", "held", "jump", "inner") as found:
        yield found


@pytest.fixture(scope="module")
def laptop(net):
    machine = add_machine(net, "laptop", forks=True)
    machine.write("askpass", f"#!/bin/sh\necho asked >> ~/prompts; echo {SECRET}\n", 0o700)
    return machine


@pytest.fixture
def typing(laptop):
    """The variables with which ssh gets its answers from a program, which counts the questions."""
    laptop.sh(": > prompts")
    variables = {"SSH_ASKPASS": f"{laptop.home}/askpass", "SSH_ASKPASS_REQUIRE": "force"}
    laptop.ok("restart", "--keep-env", **variables)  # the daemon could ask too
    return variables


def prompts(laptop):
    return len((laptop.home / "prompts").read_text().split())


def connections(machine):
    return sshd_log(machine).count("Connection from")


@pytest.mark.release
def test_passphrase_is_asked_once_and_a_later_agent_is_used(net, laptop, typing):
    box = add_machine(net, "keyed", forks=True)
    allow_login(laptop, box, passphrase=SECRET)
    agent = {"SSH_AUTH_SOCK": f"{laptop.home}/agent"}
    laptop.sh("ssh-agent -a ~/agent > /dev/null")

    laptop.ok("connect", "keyed", **typing, **agent)
    assert (prompts(laptop), connections(box)) == (1, 1)

    drop_logins(box)
    laptop.wait_link("keyed", "needs-login")
    failed = [check for check in laptop.cli("doctor", "--json").json()["checks"] if not check["ok"]]
    assert any("fleettrio connect keyed" in check["fix"] for check in failed)
    time.sleep(16)  # longer than any back-off of a link that is merely down
    assert (prompts(laptop), connections(box)) == (1, 2)

    laptop.sh("ssh-add ~/.ssh/key-keyed", **typing, **agent)
    laptop.wait_ping("keyed")
    assert connections(box) == 3


@pytest.mark.release
@pytest.mark.needs_root
def test_password_is_asked_once_for_each_login(net, laptop, typing):
    box = add_machine(net, "guarded", forks=True, sshd="PasswordAuthentication yes\nPubkeyAuthentication no")
    allow_login(laptop, box)
    hashed = subprocess.run(["openssl", "passwd", "-6", SECRET], capture_output=True, text=True, check=True).stdout
    (shadow := net.folder / "shadow").write_text(f"{USER}:{hashed.strip()}:20000:0:99999:7:::\n")
    box.as_root(f"mount --bind {shadow} /etc/shadow")

    laptop.ok("connect", "guarded", **typing)
    laptop.ok("connect", "guarded", **typing)
    assert prompts(laptop) == 1

    drop_logins(box)
    laptop.wait_link("guarded", "needs-login")
    laptop.ok("connect", "guarded", **typing)
    assert (prompts(laptop), "Failed password" in sshd_log(box)) == (2, False)


@pytest.mark.release
@pytest.mark.needs_root
def test_login_that_waits_for_an_approval_in_a_browser(net, laptop):
    address = "https://login.example/a/1"
    (banner := net.folder / "banner").write_text(f"# To authenticate, visit: {address}\n")
    settings = f"AuthorizedKeysFile none\nAuthorizedKeysCommand /bin/sh %h/keys %h\nAuthorizedKeysCommandUser {USER}"
    box = add_machine(net, "held", forks=True, sshd=f"Banner {banner}\n{settings}")
    box.write("keys", 'cd "$1"; : > asked; until [ -f approved ]; do sleep 1; done; cat .ssh/authorized_keys')
    allow_login(laptop, box)

    with laptop.popen(laptop.command("connect", "held")) as connect:
        wait_until("the server holds the login", (box.home / "asked").exists, 120)
        time.sleep(32)  # longer than an unattended ssh waits
        box.write("approved", "")
        connect.communicate()
    assert connect.returncode == 0

    box.sh("rm approved")
    drop_logins(box)
    wait_until("the daemon gives up", lambda: address in laptop.log, 180)
    link = laptop.link("held")
    assert (link["state"], address in link["detail"]) == ("needs-login", True)


@pytest.mark.release
def test_refusal_by_a_jump_host_is_seen_despite_control_persist(net, laptop):
    jump = add_machine(net, "jump", installed=False)
    box = add_machine(net, "inner", forks=True)
    allow_login(laptop, jump)
    allow_login(laptop, box, "ProxyJump jump\nControlPersist 10m")
    laptop.ok("connect", "inner")

    jump.sh("rm .ssh/authorized_keys")
    drop_logins(box)

    laptop.wait_link("inner", "needs-login")
    refused = laptop.sh(f"{laptop.command('connect', 'inner')} 2>&1", check=False)
    assert (refused.code, "jump.example: Permission denied" in refused.text) == (3, True)
    assert "IdentityFile" in refused.text
