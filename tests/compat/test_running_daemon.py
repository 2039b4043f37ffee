"""After an upgrade, the released daemon keeps running until it is restarted."""

import json
import urllib.request

import pytest

from fleettrio.testing.dashboard import running_dashboard
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.waiting import BOUND_S

pytestmark = pytest.mark.slow


@pytest.fixture
def host(release_0_1, current):
    with Fleet(None, "alpha", env={"PYTHONPATH": str(release_0_1)}) as fleet:
        fleet["alpha"].env["PYTHONPATH"] = str(current)
        yield fleet["alpha"]


def test_current_commands_work(host):
    token = host.ok("attach", "--name", "worker", "--json").json()["token"]
    msg_id = host.ok("send", "worker", "hello", "--json").json()["messages"][0]["msg_id"]
    assert len(host.ok("inbox", "--take", "--wait", "50", "--json", token=token).json()["messages"]) == 1
    host.ok("reply", msg_id, "done", token=token)
    assert host.ok("status", "--json").json()["waiting"] == 1


def test_installed_dashboard_asks_for_a_restart(host):
    def fleet_error(origin, token):
        request = urllib.request.Request(f"{origin}api/events", headers={"Authorization": f"Bearer {token}"})  # noqa: S310
        with opener.open(request, timeout=BOUND_S) as events:
            updates = (json.loads(line.removeprefix(b"data: ")) for line in events if line.strip())
            return next(update["fleet_error"] for update in updates if "fleet_error" in update)

    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with running_dashboard(host) as url:
        origin, _, token = url.partition("#token=")
        with opener.open(f"{origin}main.js", timeout=BOUND_S) as script:  # the wheel contains the page
            assert script.headers.get_content_subtype() == "javascript"
        assert fleet_error(origin, token)["reason"] == "daemon-outdated"
        host.stop()
        host.up()
        assert fleet_error(origin, token) is None
