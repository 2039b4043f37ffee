"""Commands ask for a restart when the daemon runs other code than they do."""

import pytest

from fleettrio import schema
from fleettrio.daemon.socket.jsonrpc import CallError
from tests.support.cli.canned import status

RESTART = "fleettrio restart"
BUILDS = {
    "same": {},
    "other code": {"build": "0badc0de"},
    "other version": {"version": "0.1.0", "build": ""},
}


@pytest.fixture(params=BUILDS)
def is_outdated(request, daemon):
    daemon.answers["status"] = status(problems=[], next_step="", **BUILDS[request.param])
    daemon.answers["doctor"] = schema.DoctorReport([])
    return request.param != "same"


def test_status_and_doctor_report_another_build(cli, is_outdated):
    result = cli("status", "--check", "--json")
    found = result.decoded(schema.Status)
    assert (result.code, bool(found.out_of_date)) == (3 if is_outdated else 0, is_outdated)
    for checks in (found.checks, cli("doctor", "--json").decoded(schema.DoctorReport).checks):
        outdated = [(check.ok, check.fix) for check in checks if check.reason == "daemon-outdated"]
        assert outdated == [(False, RESTART)] * is_outdated
    assert (RESTART in cli("status").text, RESTART in cli().text) == (is_outdated, is_outdated)


@pytest.mark.parametrize("reason", ["no-such-method", "bad-request", "ambiguous"])
def test_a_request_that_another_build_does_not_understand_asks_for_a_restart(cli, daemon, is_outdated, reason):
    daemon.answers["show"] = CallError(2, reason, "refused", "the daemon's hint")
    result = cli("show", "c2d4")
    needs_restart = is_outdated and reason != "ambiguous"
    assert (result.code, RESTART in result.err, "daemon's hint" in result.err) == (2, needs_restart, not needs_restart)
