"""Regressions that show that the gate can fail. Each is code for `patches.patched`.

Those that only waste instructions or rows are sized from the counts of the unchanged code, so they stay at 30 %.
"""

import dataclasses
import pathlib
from collections.abc import Callable, Mapping

from benchmarks.gate.bounds import REGRESSION
from benchmarks.gate.reference import count_program

_ENCODED_TWICE = """\
from fleettrio import _accel
once = _accel.encode_header
if _accel.IMPLEMENTATION == "compiled":
    _accel.encode_header = lambda fields: once(fields) and once(fields)
"""

_SEALED_TWICE = """\
from fleettrio.wire.sealing import Sealer
once = Sealer.seal
Sealer.seal = lambda *arguments, **options: once(*arguments, **options) and once(*arguments, **options)
"""

_EVERY_HEARTBEAT_STORED = """\
from fleettrio.core.fleet import peer_records
assert peer_records._is_routine
peer_records._is_routine = lambda before, peer: False
"""

_ONE_TASK_AT_A_TIME = """\
from fleettrio.core.outbound.pool_members import Members
assert Members._room
Members._room = lambda self, gid: 1
"""

_ROOM_ANNOUNCED_LATE = """\
from fleettrio.core.fleet.presence import HeartbeatSender
assert HeartbeatSender.announce
HeartbeatSender.announce = lambda self, gid, now: self.changed(gid, now) or []
"""

_TASK_STORED_TWICE = """\
from fleettrio.daemon.runtime import executor
assert executor.seal_recorded
executor.seal_recorded = lambda *arguments: None
"""

_GRAPH_READ_FOR_EACH_TASK = """\
from fleettrio.runs.host.store import RunStore
put = RunStore.put
RunStore.put = lambda self, task: (put(self, task), [*self.graph()])[0]
"""

_WASTE = "sum(range({}))"
_SAMPLE = 1_000_000

_SLOW_SENDS = """\
from fleettrio.core.gateway import Gateway
from fleettrio.core.model.requests import SendRequested
decide = Gateway.decide

def decide_slowly(self, event, now):
    if type(event) is SendRequested and event.sender == self.settings.me.human:
        {waste}
    return decide(self, event, now)

Gateway.decide = decide_slowly
"""

_EXTRA_ROWS = """\
import functools, sqlite3

class Wasteful(sqlite3.Connection):
    counted = 0

    def execute(self, sql, *values):
        if sql == "COMMIT" and (rows := round((self.total_changes - self.counted) * {share})):
            super().execute("CREATE TABLE IF NOT EXISTS planted(padding)")
            self.executemany("INSERT INTO planted VALUES (zeroblob({size}))", [()] * rows)
            self.counted = self.total_changes
        return super().execute(sql, *values)

sqlite3.connect = functools.partial(sqlite3.connect, factory=Wasteful)
"""


@dataclasses.dataclass(frozen=True, slots=True)
class Plant:
    """A regression in the count `name` of `table`. `code` takes a scratch folder and that table's usual counts."""

    table: str
    name: str
    code: Callable[[pathlib.Path, Mapping[str, float]], str]


def _waste(folder: pathlib.Path, instructions: float) -> str:
    """Return a statement that takes 30 % of `instructions` on this build."""
    each = (count_program(folder, _WASTE.format(_SAMPLE)) - count_program(folder, "pass")) / _SAMPLE
    return _WASTE.format(round(instructions * REGRESSION / each))


def _slow_sends(folder: pathlib.Path, usual: Mapping[str, float]) -> str:
    return _SLOW_SENDS.format(waste=_waste(folder, usual["instructions"]))


def _extra_rows(_: pathlib.Path, usual: Mapping[str, float]) -> str:
    # Each byte is written twice: to the WAL, and by the checkpoint. A third of a page is lost to overheads.
    return _EXTRA_ROWS.format(share=REGRESSION, size=round(usual["written"] / usual["rows"] / 3))


PLANTS = {
    "call": Plant("call", "commits", lambda *_: _TASK_STORED_TWICE),
    "default-task": Plant("default-task", "commits", lambda *_: _ROOM_ANNOUNCED_LATE),
    "fast": Plant("micro", "encode", lambda *_: _ENCODED_TWICE),
    "growth": Plant("growth", "drop-steps", lambda *_: _GRAPH_READ_FOR_EACH_TASK),
    "heartbeat": Plant("heartbeat", "commits", lambda *_: _EVERY_HEARTBEAT_STORED),
    "hop": Plant("hop", "instructions", _slow_sends),
    "list": Plant("start-up", "list", lambda folder, usual: _waste(folder, usual["list"])),
    "round-trip": Plant("round-trip", "instructions", _slow_sends),
    "seal": Plant("hop", "seals", lambda *_: _SEALED_TWICE),
    "start-up": Plant("start-up", "send", lambda folder, usual: _waste(folder, usual["send"])),
    "store": Plant("hop", "rows", _extra_rows),
    "task": Plant("task", "commits", lambda *_: _ONE_TASK_AT_A_TIME),
}
