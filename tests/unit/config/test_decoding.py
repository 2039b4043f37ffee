"""Validation errors name the invalid value and the requirement, without msgspec's notation."""

from typing import Annotated, Any

import msgspec
import pytest

from fleettrio.config.decoding import describe_error
from fleettrio.daemon.socket.jsonrpc import BadRequest, parse_params, parse_request


@pytest.mark.parametrize(
    ("method", "params", "place", "required"),
    [
        ("release", {"key": "k", "fence": 0}, "fence", "1"),
        ("detach", {"name": "n" * 257}, "name", "256"),
        ("send", {"to": "a", "body": ""}, "to", "list"),
        ("send", {"to": [1], "body": ""}, "to[0]", "string"),
        ("send", {"to": [], "body": "", "priority": 11}, "priority", "9"),
        ("send", {"to": [], "body": "", "when": "soon"}, "when", "idle, turn, now"),
    ],
)
def test_invalid_parameter_error_states_the_requirement(method: str, params: Any, place: str, required: str) -> None:
    line = msgspec.json.encode({"jsonrpc": "2.0", "id": 1, "method": method, "params": params})
    with pytest.raises(BadRequest) as refused:
        parse_params(parse_request(line))
    message = refused.value.body.message
    assert message.startswith(f"{method}: {place}: ")
    assert required in message
    assert "`" not in message


def test_wording_of_validation_errors(snapshot) -> None:
    messages = []
    for kind, value in [
        (tuple[str, ...], "amqp://x"),
        (tuple[str, ...], [3]),
        (int | None, "x"),
        (Annotated[int, msgspec.Meta(ge=1)], 0),
        (Annotated[int, msgspec.Meta(le=9)], 11),
        (Annotated[str, msgspec.Meta(max_length=2)], "abc"),
        (Annotated[str, msgspec.Meta(pattern="^(idle|now)$")], "soon"),
        (Annotated[str, msgspec.Meta(pattern="^(auto|nag)?$")], "soon"),
        (Annotated[str, msgspec.Meta(pattern="^[a-z]+$")], "1"),
        (Annotated[bytes, msgspec.Meta(max_length=2)], b"abc"),
        (Annotated[list[int], msgspec.Meta(max_length=1)], [1, 2]),
        (dict[Annotated[str, msgspec.Meta(max_length=2)], int], {"abc": 1}),
    ]:
        with pytest.raises(msgspec.ValidationError) as problem:
            msgspec.convert(value, kind)
        messages.append(f"{value!r} -> {describe_error(problem.value, 'section.key')}\n")
    snapshot("validation_errors", "".join(messages))
