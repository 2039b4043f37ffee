"""Hundreds of Python workers on one daemon, which has the usual soft limit of 1,024 open files."""

import contextlib
import json
import subprocess
import sys
import threading

import psutil
import pytest

import fleettrio
from fleettrio.client.connection import CallFailed, Client
from fleettrio.schema import Empty
from fleettrio.testing.waiting import BOUND_S, wait_until
from tests.support.e2e.calls import attach, call, failing_checks, send

SOFT = 1_024


def work(client):
    for message in client.inbox():
        with contextlib.suppress(fleettrio.ClientClosed):
            message.reply(message.text.upper())


@contextlib.contextmanager
def workers(host, count):
    """Run workers that hold three connections each: the two of a client with an inbox, and an idle one."""
    with contextlib.ExitStack() as stack:
        addresses = []
        for number in range(count):
            token = call(host, "attach", name=f"worker{number}").token
            client = fleettrio.connect(home=host.env["FLEETTRIO_HOME"], token=token)
            thread = threading.Thread(target=work, args=(client,))
            thread.start()
            stack.callback(thread.join, BOUND_S)
            stack.callback(client.close)
            stack.enter_context(host.client(token))
            addresses.append(client.address)
        yield addresses


def fill(stack, path, token):
    """Connect until the daemon refuses. Return the connections and the error."""
    clients = []
    while True:
        try:
            clients.append(stack.enter_context(Client.connect(path, token)))
        except CallFailed as error:
            return clients, error


def ask_all(host, addresses):
    with fleettrio.connect(home=host.env["FLEETTRIO_HOME"], token=host.operator_token) as operator:
        return [operator.request(address, address, timeout_s=BOUND_S).text for address in addresses]


@pytest.mark.parametrize("hard", [SOFT, 4 * SOFT])
def test_200_workers_answer_before_and_after_a_restart(limited_host, hard):
    host = limited_host(SOFT, hard)
    with workers(host, 200) as addresses:
        assert ask_all(host, addresses) == [address.upper() for address in addresses]
        assert psutil.Process(host.pid).num_fds() > 600
        assert failing_checks(host) == []
        host.kill()
        limited_host(SOFT, hard)
        assert len(host.ok("list", "--json").json()["agents"]) > 200
        assert ask_all(host, addresses) == [address.upper() for address in addresses]


@pytest.mark.parametrize(("hard", "limit"), [(SOFT, 640), (SOFT + 100, 740)])
def test_operator_and_hooks_get_through_when_agents_hold_every_connection(limited_host, hard, limit, tmp_path):
    host = limited_host(SOFT, hard)
    token = attach(host, "greedy")
    inherited = tmp_path / "inherited"
    host.ok("attach", "--name", "limits", "--command", f"/bin/sh -c 'cat >/dev/null; ulimit -Sn >{inherited}'")
    with contextlib.ExitStack() as stack:
        shared, error = fill(stack, host.paths.token_socket, token)
        assert (len(shared), error.reason) == (limit // 2, "busy")
        own, error = fill(stack, host.paths.socket, token)
        assert (len(shared) + len(own), error.reason) == (limit, "busy")
        assert str(limit) in str(error)
        assert "ulimit" in error.hint
        assert host.cli("list", token=token).code == 3

        assert [check["reason"] for check in host.cli("status", "--json").json()["checks"]] == ["connections-refused"]
        assert host.cli("doctor").code == 3
        host.ok("list")
        host.ok()
        send(host, "limits")
        assert int(wait_until("the command has run", lambda: inherited.exists() and inherited.read_text())) == SOFT
        hook(host, token)
        assert list((host.paths.socket.parent / "hooks").glob("[0-9]*")) == []  # it saves an unanswered event
        host.ok("stop", "limits")

        own.pop().close()
        wait_until("a connection is free", lambda: host.cli("list", token=token).code == 0)
        host.ok("down")
        assert host.wait_end() == 0


def hook(host, token):
    event = json.dumps({"hook_event_name": "Stop", "session_id": "s" * 20}).encode()
    argv = [sys.executable, "-c", "from fleettrio.integrations.hook import main; main()", "claude"]
    subprocess.run(argv, input=event, env={**host.env, "FLEETTRIO_TOKEN": token}, check=True, timeout=BOUND_S)


def test_doctor_warns_near_the_limit(limited_host):
    host = limited_host(SOFT, SOFT)
    with contextlib.ExitStack() as stack:

        def warnings(more):
            clients = [stack.enter_context(host.client()) for _ in range(more)]
            return [check.reason for check in clients[0].call("doctor", Empty()).checks if check.warning]

        assert warnings(400) == []
        assert warnings(150) == ["connections-low"]
        assert failing_checks(host) == []
