"""A call that the core refuses keeps the core's exit code and reason."""

import pytest

from fleettrio.core.model.actions import Fail
from fleettrio.daemon.runtime.calls import CallFailed
from fleettrio.daemon.socket import jsonrpc


@pytest.mark.parametrize(
    ("code", "reason"), [(2, "not-retryable"), (3, "no-such-recipient"), (4, "expired"), (8, "broker-unreachable")]
)
def test_the_exit_code_of_the_core_reaches_the_command(code: int, reason: str) -> None:
    fail = Fail(call=1, code=code, reason=reason, message="why", hint="what to do")
    body = jsonrpc.failure(CallFailed(fail))
    assert body.data is not None
    assert (body.message, body.data.reason, body.data.hint, body.data.exit) == ("why", reason, "what to do", code)
