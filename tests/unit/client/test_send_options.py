"""The lifetime that a waiting sender asks for, and the options that an earlier daemon lacks."""

import math

import msgspec
import pytest

from fleettrio import CallFailed, __version__
from fleettrio.cli.messages.send import send
from fleettrio.client.earlier_send import adapt
from fleettrio.client.lifetimes import outlast
from fleettrio.schema import Send
from fleettrio.send_options import SEND_OPTIONS

HOUR, DAY = 3_600, 86_400


@pytest.mark.parametrize(
    ("fields", "wait_s", "in_batch", "expected"),
    [
        ({}, 8 * HOUR, True, None),
        ({}, 9 * HOUR, False, 14 * DAY),
        ({}, math.inf, True, 14 * DAY),
        ({"any": True}, HOUR, False, None),
        ({"any": True}, 0, True, 14 * DAY),
        ({"any": True, "expires_s": 60}, math.inf, True, 60),
        ({"any": True, "when": "now"}, 600, True, None),
        ({"when": "now"}, HOUR, False, HOUR),
        ({"when": "now"}, math.inf, False, DAY),
    ],
)
def test_message_outlasts_the_wait(fields, wait_s, in_batch, expected):
    outlast(request := Send(to=["a"], body=b"x", **fields), wait_s, in_batch=in_batch)
    assert request.expires_s == expected


@pytest.mark.parametrize("fields", [{"attempts": 2}, {"fresh": True}, {"rerun_failed": True}])
def test_earlier_daemon_is_named_as_the_cause(fields):
    request = Send(to=["a"], body=b"x", **fields)
    for version in ("0.4.0", __version__, "0.10.0"):
        adapt(request, version)
    with pytest.raises(CallFailed) as refused:
        adapt(request, "0.3.0")
    assert refused.value.reason == "daemon-outdated"


def test_options_that_ask_for_nothing_are_not_sent_to_an_earlier_daemon():
    adapt(request := Send(to=["a"], body=b"x", attempts=1, fresh=False, rerun_failed=False), "0.3.0")
    assert {"attempts", "fresh", "rerun_failed"}.isdisjoint(msgspec.to_builtins(request))


def test_table_has_every_option_of_the_request():
    assert {"to", "body", *SEND_OPTIONS} == set(Send.__struct_fields__)
    assert {option.flag for option in SEND_OPTIONS.values()} <= {"", *(param.opts[0] for param in send.params)}
    blank = Send(to=[], body=b"")
    assert {getattr(blank, name) for name, option in SEND_OPTIONS.items() if option.since} == {msgspec.UNSET}
