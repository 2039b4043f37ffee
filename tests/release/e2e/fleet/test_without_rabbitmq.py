"""A user without root, on a machine without RabbitMQ, Erlang or tmux, whose home folder has awkward characters."""

import re
import shlex

import pytest

from fleettrio.errors import FAILED
from fleettrio.testing.waiting import wait_until
from tests.support.mirror import mirror_variables
from tests.support.ssh.network import add_machine, network

DATA = ".local/share/fleettrio"
HIDDEN = ("/usr/lib/rabbitmq", "/usr/lib/erlang", "/usr/bin/tmux")


@pytest.fixture(scope="module")
def laptop():
    with network("laptop") as net:
        machine = add_machine(net, "laptop", hide=HIDDEN, env=mirror_variables())
        home = machine.home / "Zoë O'Neil"
        machine.sh(f"mkdir {shlex.quote(str(home))}; mv .fleettrio {shlex.quote(str(home))}")
        machine.env["HOME"] = str(home)
        yield machine


def test_up_downloads_rabbitmq_once(laptop):
    laptop.sh(f"rm -rf {DATA}")
    up_on_a_terminal = "script -qec '.fleettrio/bin/fleettrio up --with-broker' /dev/null"
    offline = {"CONDA_CHANNELS": "http://127.0.0.1:1"}
    failed = laptop.sh(up_on_a_terminal, check=False, **offline)
    assert (failed.code, "micromamba" in failed.text) == (FAILED, True), failed.text
    assert laptop.sh(f"ls -A {DATA}").text.split() == ["rabbitmq.lock"]

    assert re.search(r"\r\x1b\[2K[^\r]* of [0-9.]+ MiB", laptop.sh(up_on_a_terminal).text)
    assert laptop.json("status")["broker"] == "connected"
    control = f"PATH=~/{DATA}/rabbitmq/lib/erlang/bin:$PATH ~/{DATA}/rabbitmq/lib/rabbitmq/sbin/rabbitmqctl"
    assert laptop.sh(f"{control} version").text.startswith("4.2.")
    laptop.ok("up", "--with-broker", **offline)
    laptop.ok("down")


def test_demo_downloads_rabbitmq_and_tmux_and_needs_no_git_identity(laptop):
    laptop.sh("git config --global user.useConfigOnly true; ! git var GIT_AUTHOR_IDENT")
    laptop.sh(f"rm -rf {DATA}")
    with laptop.popen(laptop.command("demo")) as demo:
        out, err = demo.communicate()
    assert demo.returncode == 0, (out + err).decode()
    lines = [line for line in out.decode().splitlines() if not line.startswith("   …")]  # progress depends on the load
    assert lines[-1] == "demo: 3 of 3 stories passed"
    assert len(lines) <= 70, out.decode()
    wait_until("the demo's runner has exited", lambda: not laptop.processes("fleettrio.runs"))
