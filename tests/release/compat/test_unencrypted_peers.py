"""Reports of plaintext and of rollbacks, with a host whose release has no encryption."""

import json

import pytest

import fleettrio
from fleettrio.daemon.store.schema import backup_path
from fleettrio.testing.waiting import wait_until
from tests.compat.releases import mixed_fleet, restart_with
from tests.support.e2e.calls import attach, call, send, take, view
from tests.support.e2e.mcp_clients import raw_mcp_client


@pytest.fixture
def fleet(broker, release_0_2):
    """`alpha` is upgraded and `beta` is not."""
    with mixed_fleet(broker, release_0_2) as fleet:
        yield fleet


def wait_support(host, support):
    wait_until(f"beta is {support}", lambda: host.status().fleet.hosts[1].encryption == support)


def diagnosis(host):
    """Return the exit code of `status --check`, and the result and reason of the daemon's check of encryption."""
    (check,) = (check for check in call(host, "doctor").checks if check.name.startswith("encryption"))
    return host.cli("status", "--check").code, check.ok, check.reason


def warnings(outcome):
    return outcome.err.count("warning:")


def test_every_interface_reports_plaintext(fleet):
    alpha, beta = fleet["alpha"], fleet["beta"]
    lead = attach(alpha, "lead", seen_from=beta, groups=["ui"])
    worker = attach(beta, "worker", seen_from=alpha, groups=["ui"])
    task = send(beta, "lead@alpha", token=worker).msg_id
    take(alpha, lead)

    for command in (
        ["send", "worker@beta", "one"],
        ["send", "worker@beta", "two", "--wait", "--timeout", "0.1"],
        ["reply", task, "three"],
        ["broadcast", "--group", "ui", "four"],
        ["ask", "worker@beta", "five", "--timeout", "1"],
    ):
        done = alpha.cli(*command, "--json", token=lead)
        first = done.json()["messages"][0]
        assert (first["encrypted"], "beta" in first["encryption_warning"], warnings(done)) == (False, True, 1), command
        assert view(alpha, first["msg_id"]).encryption_warning == first["encryption_warning"]
    warning = first["encryption_warning"]
    assert warning in " ".join(alpha.ok("show", first["msg_id"]).text.split())
    assert len(take(beta, worker, 4)) == 4

    line = alpha.ok("send", "--lines", given=json.dumps({"to": "worker@beta", "text": "x"}).encode()).json()
    assert (line["messages"][0]["encrypted"], line["warnings"]) == (False, [warning])
    with fleettrio.connect(home=alpha.env["FLEETTRIO_HOME"], token=lead) as client:
        for sent in (client.send("worker@beta", "x"), client.broadcast("x", group="ui")):
            assert (sent.encrypted, sent.warnings) == (False, (warning,))
    with raw_mcp_client(alpha, lead) as mcp:
        mcp.initialize()
        for arguments in ({"text": "x"}, {"texts": ["x", "y"]}, {"text": "x", "wait": "answer", "wait_s": 1}):
            result = mcp.call("fleet_send", to="worker@beta", **arguments)["structuredContent"]
            assert (result["sent"][0]["encrypted"], result["warnings"].count(warning)) == (False, 1)
        hosts = mcp.call("fleet_list")["structuredContent"]["hosts"]
        assert [host.get("encryption") for host in hosts] == [None, "unsupported"]
    assert [host["encryption"] for host in alpha.ok("host", "list", "--json").json()["hosts"]] == ["", "unsupported"]
    assert "beta" in alpha.ok("status").text
    local = alpha.ok("send", "lead", "x", "--json")
    assert (local.json()["messages"][0]["encrypted"], warnings(local)) == (None, 0)


def test_plaintext_is_reported_and_a_downgrade_needs_consent(fleet, release_0_2, current):
    alpha, beta = fleet["alpha"], fleet["beta"]
    worker = attach(beta, "worker", seen_from=alpha)
    assert send(alpha, "worker@beta").encrypted is False
    assert diagnosis(alpha) == (0, True, "unencrypted")

    restart_with(beta, current)
    wait_support(alpha, "encrypted")
    done = alpha.ok("send", "worker@beta", "private", "--json")
    assert (done.json()["messages"][0]["encrypted"], warnings(done)) == (True, 0)
    assert diagnosis(alpha) == (0, True, "")
    assert "beta" not in alpha.ok("status").text
    take(beta, worker, 2)

    beta.stop()
    in_transit = send(alpha, "worker@beta", "in transit").msg_id
    backup_path(beta.paths.store, 7).replace(beta.paths.store)
    beta.env["PYTHONPATH"] = str(release_0_2)
    beta.up()
    wait_support(alpha, "rolled-back")
    assert diagnosis(alpha) == (3, False, "rolled-back")
    done = alpha.cli("send", "worker@beta", "later", "--json")
    (failed,) = done.json()["messages"]
    assert (done.code, failed["reason"], failed["encrypted"]) == (3, "not-encrypted", None)
    assert "fleettrio host forget beta" in failed["sentence"]

    alpha.ok("host", "forget", "beta")
    wait_support(alpha, "unsupported")
    done = alpha.ok("send", "--retry", failed["msg_id"], "--json")
    assert (done.json()["messages"][0]["encrypted"], warnings(done)) == (False, 1)
    wait_until("the retry is delivered", lambda: b"later" in [message.body for message in take(beta, worker)])

    restart_with(beta, current)  # its store has the ciphertext that the release could not open
    assert (view(beta, in_transit).preview, beta.cli("show", in_transit, "--body").code) == ("", 3)
    assert {each.msg_id: each.text for each in call(beta, "history").messages}[in_transit] == ""
