"""Restore the plan that Codex removes from the final message of a turn in plan mode."""

import contextlib
import re
from datetime import datetime

import msgspec

_MARK = re.compile(rb'"type":"(?:Plan|task_started)"')


class _Item(msgspec.Struct):
    type: str = ""
    text: str = ""


class _Payload(msgspec.Struct):
    item: _Item = msgspec.field(default_factory=_Item)


class _Line(msgspec.Struct):
    timestamp: datetime
    payload: _Payload


def with_plan(rollout: bytes, until: float, output: str) -> str:
    """Append its plan, if it has one, to the `output` of the turn that ended at the Unix time `until`."""
    for data in filter(_MARK.search, reversed(rollout.split(b"\n"))):
        with contextlib.suppress(msgspec.DecodeError, ValueError, RecursionError):
            line = msgspec.json.decode(data, type=_Line)
            if line.timestamp.timestamp() <= until:
                plan = line.payload.item.text if line.payload.item.type == "Plan" else ""
                return f"{output.strip()}\n\n{plan}".strip() if plan else output
    return output
