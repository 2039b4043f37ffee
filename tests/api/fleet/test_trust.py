"""One-way trust is reported on both hosts with a fix, and revocation takes effect immediately."""

from collections.abc import Iterator

import pytest

from fleettrio.schema import Check
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import Host
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import attach, failing_checks, wait_state
from tests.support.e2e.fleet_files import resigned
from tests.support.in_process import InProcessFleet


@pytest.fixture
def one_way() -> Iterator[Fleet]:
    """Start a fleet owned by alpha, in which beta's fleet file does not list gamma.

    It has a higher revision than the one that does, and the owner is stopped, so no host sends beta another.
    """
    with InProcessFleet("alpha", "beta", later=("gamma",)) as fleet:
        gamma = fleet["gamma"]
        before = fleet["alpha"].paths.fleet_file.read_bytes()
        fleet["alpha"].stop()
        fleet["beta"].stop()
        fleet.add(gamma)
        fleet["beta"].paths.fleet_file.write_bytes(resigned(fleet["alpha"], before, revisions=2))
        fleet["beta"].up()
        fleet.carry(gamma)
        gamma.up()
        # gamma accepts beta's announcements, but beta does not answer gamma's requests.
        attach(fleet["beta"], "reader")
        wait_until("gamma lists the reader", lambda: gamma.agent("reader@beta"))
        yield fleet


def _failed_check(host: Host, name: str) -> Check | None:
    return next((check for check in failing_checks(host) if check.name == name), None)


def test_one_way_trust_is_reported_on_both_hosts_and_retry_succeeds_after_import(one_way: Fleet) -> None:
    gamma, beta = one_way["gamma"], one_way["beta"]
    done = gamma.cli("send", "reader@beta", "do you hear me?", "--json")
    assert done.code in (0, 3), done  # The refusal may arrive before the command exits.
    sent = done.json()["messages"][0]
    shown = wait_state(gamma, sent["short"], "failed")
    assert shown.reason == "refused: unknown-host at beta"
    assert "`fleettrio host import FILE` on beta" in shown.sentence
    waited = gamma.cli("send", "reader@beta", "and now?", "--wait=delivered", "--timeout", "50")
    assert waited.code == 3
    assert "fleettrio host import" in " ".join(waited.err.split())

    on_gamma = wait_until("doctor fails on gamma", lambda: _failed_check(gamma, "trust beta"))
    assert "unknown-host" in on_gamma.detail
    assert "on beta: fleettrio host import FILE" in on_gamma.fix
    on_beta = wait_until("doctor fails on beta", lambda: _failed_check(beta, "trust gamma"))
    assert "unknown-host" in on_beta.detail
    assert "fleettrio host import FILE" in on_beta.fix
    ping = gamma.cli("ping", "beta")
    assert ping.code == 3
    assert "unknown-host" in ping.err

    one_way.carry(beta)
    retried = gamma.ok("send", "--retry", sent["short"], "do you hear me?", "--json").json()["messages"][0]
    assert retried["msg_id"] == sent["msg_id"]
    token = beta.ok("token", "create", "--name", "reader", "--json").json()["token"]
    assert "do you hear me?" in beta.ok("inbox", "--take", "--wait", "50", token=token).text
    wait_until(
        "trust is mutual", lambda: not _failed_check(gamma, "trust beta") and not _failed_check(beta, "trust gamma")
    )


def test_revoked_host_is_refused_immediately() -> None:
    with InProcessFleet("alpha", "beta", "gamma") as fleet:
        alpha, beta, gamma = fleet
        attach(beta, "reader")
        alpha.ok("host", "revoke", "gamma", "--yes")
        before = beta.status().refused.get("revoked", 0)
        sent = gamma.cli("send", "reader@beta", "still there?")
        assert sent.code in (0, 3), sent
        wait_until("the message is refused", lambda: beta.status().refused.get("revoked", 0) > before)
        wait_until("gamma is listed as revoked", lambda: _peer_status(beta, "gamma") == "revoked")


def _peer_status(host: Host, other: str) -> str:
    return next((h.status for h in host.status().fleet.hosts if h.host == other), "")
