"""A real client in a profile's sandbox, which hides its transcripts from the daemon."""

import pytest

from tests.real.clients import Client, fleet
from tests.real.model import Model

TRANSCRIPTS = {"claude": ".claude/projects", "codex": ".codex/sessions"}


@pytest.fixture(params=TRANSCRIPTS)
def client(request):
    with fleet(None, "desk") as hosts, Model() as model:
        yield Client(request.param, hosts["desk"], model)


def test_answers_are_complete(client):
    hidden = client.home / TRANSCRIPTS[client.harness]
    sandbox = ["bwrap", "--unshare-pid", "--dev-bind", "/", "/", "--proc", "/proc", "--tmpfs", str(hidden)]
    with client.spawned(sandbox=sandbox):
        client.assert_answers()
        client.assert_answers()
        assert list(hidden.iterdir()) == []
