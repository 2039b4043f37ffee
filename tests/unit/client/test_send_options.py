"""The lifetime that a waiting sender asks for, and the table of options."""

import math

import pytest

from fleettrio.cli.messages.send import send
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


def test_table_has_every_option_of_the_request():
    assert {"to", "body", *SEND_OPTIONS} == set(Send.__struct_fields__)
    assert {option.flag for option in SEND_OPTIONS.values()} <= {"", *(param.opts[0] for param in send.params)}
