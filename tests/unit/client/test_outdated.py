"""The calls that a daemon of an older release is given."""

import pytest

from fleettrio import CallFailed, __version__
from fleettrio._util.versions import FLOOR
from fleettrio.client.outdated import check_daemon
from fleettrio.schema.runs import ShowRun


def refused(version):
    calls = dict.fromkeys(("hello", "status", "doctor", "down", "send", "run.list", "run.stop", "run.change"))
    for method, params in (*calls.items(), ("run.show", ShowRun("", "id", 0)), ("run.show", ShowRun("", "id", 1))):
        try:
            check_daemon(version, method, params)
        except CallFailed as error:
            yield method, error.reason, error.hint


@pytest.mark.parametrize(
    ("version", "methods"),
    [
        ("0.5.0", ["send", "run.change", "run.show"]),
        (FLOOR, ["run.change", "run.show"]),
        (__version__, []),
        ("99.0.0", []),
    ],
)
def test_runs_need_this_release_and_other_calls_the_floor(version, methods):
    assert [*refused(version)] == [(method, "daemon-outdated", "run `fleettrio restart`") for method in methods]
