"""Logging without secrets, counters, fail points and the clock offset."""

import io
import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from fleettrio._util.observe import FAILPOINT_EXIT, Counters, get_logger, log_context, set_up_log
from fleettrio.daemon.clock import SystemClock
from fleettrio.errors import ConfigError


def lines(stream: io.StringIO) -> list[dict[str, object]]:
    return [json.loads(line) for line in stream.getvalue().splitlines()]


def test_log_context_adds_ids_to_every_line() -> None:
    stream = io.StringIO()
    set_up_log(stream, form="json")
    log = get_logger("consume")
    with log_context(trace_id="t1", msg_id="m1"):
        log.info("refused", reason="signature")
    log.info("after")
    first, second = lines(stream)
    assert (first["trace_id"], first["msg_id"], first["part"], first["reason"]) == ("t1", "m1", "consume", "signature")
    assert "trace_id" not in second


@pytest.mark.parametrize("style", ["json", "console"])
def test_a_body_or_a_url_never_reaches_the_log(style: str) -> None:
    stream = io.StringIO()
    set_up_log(stream, form="json" if style == "json" else "console")
    get_logger("x").warning("oops", body="hunter2", url="amqp://u:hunter2@h", token="hunter2")
    assert "hunter2" not in stream.getvalue()
    assert "oops" in stream.getvalue()


@pytest.mark.parametrize("style", ["json", "console"])
def test_traceback_omits_local_variables(style: str) -> None:
    stream = io.StringIO()
    set_up_log(stream, form="json" if style == "json" else "console")
    body = "hunter2"
    try:
        raise ValueError(len(body))
    except ValueError:
        get_logger("x").exception("internal error")
    assert "ValueError: 7" in stream.getvalue()
    assert "hunter2" not in stream.getvalue().replace('body = "hunter2"', "")


def test_level_filters_lines_and_non_terminals_get_json() -> None:
    stream = io.StringIO()
    set_up_log(stream, level="warning")
    get_logger("x").info("quiet")
    get_logger("x").error("loud")
    (line,) = lines(stream)
    assert (line["event"], line["level"]) == ("loud", "error")


def test_log_is_written_to_the_configured_file(tmp_path: Path) -> None:
    target = set_up_log(file=str(tmp_path / "log"), form="json")
    get_logger("x").info("here")
    target.close()
    assert json.loads((tmp_path / "log").read_text())["event"] == "here"


def test_counters_count_by_label() -> None:
    counters = Counters()
    counters.count("refused", "signature")
    counters.count("refused", "signature", 2)
    counters.count("refused", "expired")
    assert counters.labels("refused") == {"expired": 1, "signature": 3}
    assert counters.value("refused", "conflict") == 0


PASSES = "from fleettrio._util.observe import failpoint\nfor n in range(4): print(n, flush=True); failpoint('there')\n"


@pytest.mark.parametrize(("value", "survived"), [("there", "0"), ("there:3", "2"), ("elsewhere", "3"), ("", "3")])
def test_fail_point_exits_on_the_configured_pass(value: str, survived: str) -> None:
    done = subprocess.run(
        [sys.executable, "-c", PASSES],
        env={**os.environ, "FLEETTRIO_FAILPOINT": value},
        capture_output=True,
        text=True,
        timeout=180,
    )
    assert done.stdout.split()[-1] == survived
    if value.startswith("there"):
        assert done.returncode == FAILPOINT_EXIT
        (line,) = done.stderr.splitlines()
        assert line.startswith("failpoint there: ")
    else:
        assert done.returncode == 0


async def test_offset_shifts_only_the_wall_clock() -> None:
    true, shifted = SystemClock({}).now(), SystemClock({"FLEETTRIO_CLOCK_OFFSET_MS": "-120000"}).now()
    assert 119_000 < true.wall - shifted.wall < 121_000
    assert abs(true.mono - shifted.mono) < 1


def test_non_numeric_offset_is_refused() -> None:
    with pytest.raises(ConfigError):
        SystemClock({"FLEETTRIO_CLOCK_OFFSET_MS": "soon"})
