"""Only a model's output and a tool's start or end count as activity in a client's files."""

import json

import pytest

from fleettrio.integrations.activity import last_in_stream, last_in_transcript


@pytest.mark.parametrize(
    ("record", "counts"),
    [
        ({"type": "assistant"}, True),
        ({"type": "assistant", "isApiErrorMessage": True}, False),
        ({"type": "queue-operation"}, False),
        ({"type": "response_item", "payload": {"type": "function_call"}}, True),
        ({"type": "response_item", "payload": {"type": "message", "role": "user"}}, False),
        ({"type": "event_msg", "payload": {"type": "token_count"}}, False),
    ],
)
def test_transcript(tmp_path, record, counts):
    path = tmp_path / "transcript"
    path.write_text(json.dumps(record | {"timestamp": "1970-01-01T00:00:07.000Z"}) + '\n[]\n{"type": "assis')
    assert last_in_transcript(str(path)) == (7_000 if counts else 0)


@pytest.mark.parametrize(
    ("line", "counts"),
    [
        ("compiling", True),
        ('{"type": "assistant"}', True),
        ('{"type": "tool_progress", "elapsed_time_seconds": 30}', False),
        ('{"type": "system", "subtype": "api_retry"}', False),
        ('{"type": "retrying"}', False),
    ],
)
@pytest.mark.parametrize("times", [1, 30_000])
def test_stream(tmp_path, line, counts, times):
    path = tmp_path / "out"
    size = path.write_text(f"{line}\n" * times)
    assert last_in_stream(path) == (size if counts else 0)
