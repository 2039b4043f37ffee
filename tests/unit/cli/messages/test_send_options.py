"""The requests that `send` makes for pools, queued sends, calls and retries."""

import contextlib
from unittest.mock import Mock

import msgspec
import pytest

from fleettrio import __version__, schema
from fleettrio.cli.main import cli as root
from fleettrio.cli.messages import send
from fleettrio.daemon.socket.jsonrpc import CallError
from tests.support.cli.canned import answered, sent

NO_BODY = CallError(2, "no-body", "the body was not kept", "")


@pytest.mark.parametrize(
    ("options", "fields"),
    [
        ((), {}),
        (("--any", "--queue"), {"any": True, "queue": True}),
        (("--budget", "80", "--any"), {"budget": 80, "any": True}),
        (("--wait",), {"call": True}),
        (("--wait=delivered",), {}),
    ],
)
def test_newer_fields_are_sent_only_when_set(cli, daemon, options, fields):
    daemon.answers |= {"send": sent(), "wait": answered(), "confirm": schema.Done()}
    assert cli("send", "a", "text", *options).code == 0
    (request,) = daemon.params_of("send")
    given = {name: getattr(request, name) for name in ("any", "queue", "budget", "call")}
    assert {name: value for name, value in given.items() if value is not msgspec.UNSET} == fields


@pytest.mark.parametrize(("options", "least_s", "most_s"), [((), 3_601, 7_200), (("--timeout", "5"), 5, 5)])
def test_default_timeout_starts_when_a_scheduled_message_is_due(monkeypatch, options, least_s, most_s):
    timeouts = []
    monkeypatch.setattr(send, "connect", lambda: contextlib.nullcontext(Mock(welcome=Mock(version=__version__))))
    monkeypatch.setattr(send, "send_message", lambda *_, **__: sent())
    monkeypatch.setattr(send, "conclude", lambda *_, timeout, **__: timeouts.append(timeout))
    root.main(["send", "a", "text", "--after", "1h", "--wait=answer", *options], standalone_mode=False)
    assert least_s <= timeouts[0] <= most_s


@pytest.mark.parametrize(("first", "bodies"), [(sent(), [msgspec.UNSET]), (NO_BODY, [msgspec.UNSET, b"piped"])])
def test_retry_reads_standard_input_only_if_the_body_was_not_kept(cli, daemon, first, bodies):
    daemon.answers["retry"] = [first, sent()]
    with cli.start("send", "--retry", "9f31c2d4", stdin=-1) as process:
        process.communicate(b"piped", 90)
    assert (process.returncode, [params.body for params in daemon.params_of("retry")]) == (0, bodies)


def test_retry_fails_instead_of_waiting_on_an_idle_pipe(cli, daemon):
    daemon.answers["retry"] = NO_BODY
    with cli.start("send", "--retry", "9f31c2d4", stdin=-1) as process:
        assert process.wait(90) == 2
