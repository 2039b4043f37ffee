"""The options of a send reach its envelope through every interface and route."""

import json

import pytest

from fleettrio.core.outbound.send import Sender
from tests.support.e2e.calls import take
from tests.support.e2e.responders import new_agent

FIELDS = {"when": "turn", "intent": "handoff", "priority": 0, "budget": 7}


@pytest.mark.parametrize("interface", ["single", "each", "lines"])
@pytest.mark.parametrize(
    ("flags", "fields"),
    [
        (["--no-reply", "--live"], {"wants_reply": False, "live": True}),
        (["--any", "--attempts=2"], {"any": True, "attempts": 2}),
        (["--after=0.01", "--no-reply"], {"after_s": 0.01, "wants_reply": False}),
    ],
)
def test_options_reach_the_envelope(fleet, monkeypatch, interface, flags, fields):
    events = []
    build = Sender.envelope
    monkeypatch.setattr(
        Sender, "envelope", lambda self, event, *more: events.append(event) or build(self, event, *more)
    )
    alpha = fleet["alpha"]
    name, token = new_agent(alpha)
    flags = [*flags, *(f"--{option}={value}" for option, value in FIELDS.items())]
    if interface == "lines":
        alpha.ok("send", "--lines", given=json.dumps({"to": name, "text": "x", **FIELDS, **fields}).encode())
    else:
        alpha.cli("send", name, *(["--timeout=0", "--each"] * (interface == "each")), "-", *flags, given=b"x")
    take(alpha, token)
    expected = {option: value for option, value in (FIELDS | fields).items() if option != "after_s"}
    assert {option: getattr(events[-1], option) for option in expected} == expected
