"""Every socket method is called by an agent, and exactly the operator's methods are refused for that reason."""

import msgspec
import pytest

from fleettrio.client.connection import CallFailed
from fleettrio.daemon.methods.runs.readers import READING
from fleettrio.schema import METHODS
from tests.support.e2e.calls import attach, call
from tests.support.in_process import InProcessFleet
from tests.support.repositories import Repo

OPERATOR_ONLY = {
    *("accept_clock", "copy_ended", "leave_safe", "forget_host", "rotate", "reload", "regions_reload", "down"),
    *("detach", "token", "prune", "relaunch.candidates", "relaunch.respawn", "overview", "activity"),
    *("dlq_list", "dlq_show", "dlq_retry", "dlq_drop", "peek", "approve", "deny", "resume"),
    *("reload_link", "keep", "relaunch.on", "places", "files.prune"),
    *("attention", "dismiss", "report", "requests", "on_host"),
    *(method for method in METHODS if method.startswith("run.") and method not in READING),
}
OPERATOR_ONLY_PARAMETERS = (
    ("attach", {"take": True}),
    ("notify", {"test": True}),
    ("pause", {"all": True}),
    ("send", {"to": ["other"], "body": b"hi", "budget": 5}),
)
NAME = "other"


@pytest.fixture
def host():
    with InProcessFleet("alpha", standalone=True) as fleet:
        attach(fleet["alpha"], NAME)
        yield fleet["alpha"]


def example(kind):
    """Return a valid value of a type, in which each string names the other agent."""
    match kind:
        case msgspec.inspect.StructType():
            return {field.encode_name: example(field.type) for field in kind.fields if field.required}
        case msgspec.inspect.ListType():
            return [example(kind.item_type)]
        case msgspec.inspect.DictType():
            return {}
        case msgspec.inspect.BytesType():
            return b"hi"
        case msgspec.inspect.LiteralType():
            return kind.values[0]
        case msgspec.inspect.IntType():
            return kind.ge or 0
        case msgspec.inspect.StrType(pattern=str(pattern)) if "{40}" in pattern:
            return "a" * 40
    return NAME


def reason_of(host, method, token, params):
    try:
        call(host, method, token, **params)
    except CallFailed as error:
        return error.reason
    return ""


def test_an_agent_is_refused_exactly_the_operators_methods(host, monkeypatch, tmp_path):
    monkeypatch.chdir(Repo.new(tmp_path / "shop", a="1").folder)
    token = attach(host, "agent")
    examples = {method: example(msgspec.inspect.type_info(params)) for method, (params, _) in METHODS.items()}
    examples |= {"resume": {"target": NAME}, "stop": {"target": "missing"}}
    reasons = {method: reason_of(host, method, token, params) for method, params in examples.items()}
    assert {method for method, reason in reasons.items() if reason in ("bad-request", "internal-error")} == set()
    assert {method for method, reason in reasons.items() if reason == "not-a-person"} == OPERATOR_ONLY

    for method, params in OPERATOR_ONLY_PARAMETERS:
        assert reason_of(host, method, token, params) == "not-a-person", method
    for method in (*OPERATOR_ONLY, *READING):
        assert reason_of(host, method, "unknown", examples[method]) in ("not-a-person", "no-identity"), method
