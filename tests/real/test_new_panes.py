"""A tmux window that a real client opens on the user's own server is not the operator."""

import shlex

import pytest

from fleettrio.testing.waiting import wait_until
from tests.real.clients import Client, fleet
from tests.real.model import Model
from tests.support.e2e.calls import call


@pytest.mark.parametrize("harness", ["claude", "codex", "opencode"])
def test_new_window_cannot_peek(broker, harness):
    hosts = fleet(broker, "desk")
    hosts["desk"].env["FLEETTRIO_CLIENTS_APPROVAL_WAIT_S"] = "600"
    with (
        hosts,
        Model() as model,
        Client(harness, hosts["desk"], model).running("launch") as client,
    ):
        host, result = client.host, client.work / "result"
        peek = f"{client.env['PATH'].partition(':')[0]}/fleettrio peek real; echo $? > {result}"
        task = client.send(client.shell(shlex.join(["tmux", "new-window", "-d", peek])))
        dialog = wait_until("a dialog opens", lambda: (one := call(host, "peek", agent="real").dialog) and one.request)
        call(host, "approve", agent="real", request=dialog)
        assert wait_until("the command has run", lambda: result.exists() and result.read_text()) == "3\n"
        task.result()
