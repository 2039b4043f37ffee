"""Durations and times as people type them."""

import datetime as dt
import time

import pytest

from fleettrio.cli.common import options
from fleettrio.cli.common.times import parse_due, parse_duration, parse_since
from fleettrio.cli.messages import send
from tests.support.cli.canned import NOW, sent, view
from tests.support.patching import patch_in_module


@pytest.fixture(autouse=True)
def central_europe():
    """In 2031, clocks go forward on 30 March at 02:00 and back on 26 October at 03:00."""
    with pytest.MonkeyPatch.context() as patched:
        patched.setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
        time.tzset()
        yield
    time.tzset()


def at(text):
    return dt.datetime.fromisoformat(text).timestamp()


MORNING = at("2031-01-15T10:00+01:00")
DURATIONS = {
    0: ["0", "0s"],
    0.5: ["0.5", ".5s", "0,5s", "0,500s", "500ms"],
    1.5: ["1.500s", "1,5"],
    50: ["50", " 50 ", "50s", "50 seconds", "50 SEC"],
    600: ["600", "10m", "10min", "in 10m", "In 10 Minutes", "+10m", "10\u00a0min"],
    5_400: ["1h30m", "1h 30m", "1H30M", "90 minutes", "1.5h", "1,5h", "1 hour and 30 minutes", "1h, 30m", "1hr 30mins"],
    93_784: ["1d2h3m4s"],
    1_209_600: ["14d", "2w", "2 weeks"],
}


@pytest.mark.parametrize(("text", "seconds"), [(text, key) for key, texts in DURATIONS.items() for text in texts])
def test_duration_spellings(text, seconds):
    assert parse_duration(text) == parse_due(text, MORNING) == (seconds, False, "")


@pytest.mark.parametrize(
    "text",
    [
        *("", "soon", "-5m", "1e3", "inf", "nan", "m", "in 10", "1 2", "1 month", "1y", "1h30", "14h30", "30m1h"),
        *("1m1m", "1,000", "1,500s", "1h 1,000s", "1.2.3s", "9" * 30, "24:00", "9:60", "9:5", "13pm", "0am", "at 9"),
        *("tomorrow", "tomorrow 9", "2031-05-17", "05/06/2031 9:00", "2031-02-30 9:00", "today 9:00", "14,30"),
        *("2030-01-01 09:00", "today 11:00 tomorrow", "9:00 EST", "9:00+99:00", "0001-01-01 00:00"),
    ],
)
def test_invalid_ambiguous_or_past_time_is_refused(text):
    with pytest.raises(ValueError, match="'"):
        parse_due(text, MORNING)


@pytest.mark.parametrize("text", ["1:30", "14:30", "9am", "1h30", "1,000"])
def test_a_duration_is_never_a_time_of_day(text):
    with pytest.raises(ValueError, match=text):
        parse_duration(text)


@pytest.mark.parametrize(
    ("text", "due"),
    [
        *((text, "01-15T14:30") for text in ("14:30", "2:30pm", "2:30 PM", "2.30 p.m.", "at 14:30", "today 14.30")),
        *((text, "01-15T14:30") for text in ("13:30Z", "13:30 UTC", "2031-01-15T08:30:00.000-05:00")),
        *((text, "01-16T09:00") for text in ("9:00", "9am", "tomorrow 9:00", "Tomorrow at 9AM", "9am tomorrow")),
        *((text, "01-16T09:00") for text in ("2031-01-16 09:00", "2031-01-16T09:00", "2031-01-16 9am")),
        *((text, "01-16T00:00") for text in ("12am", "midnight", "0:00", "tomorrow 00:00")),
        *((text, "01-15T12:00") for text in ("12pm", "noon")),
        ("12:30am", "01-16T00:30"),
        ("10:00", "01-16T10:00"),
        ("10:00:30", "01-15T10:00:30"),
    ],
)
def test_time_spellings(text, due):
    assert parse_due(text, MORNING) == (at(f"2031-{due}+01:00"), True, "")


@pytest.mark.parametrize(
    ("now", "text", "due", "warns"),
    [
        ("03-29T23:00+01:00", "09:00", "03-30T09:00+02:00", False),
        ("03-30T01:00+01:00", "09:00", "03-30T09:00+02:00", False),
        ("03-29T23:00+01:00", "02:30", "03-30T03:30+02:00", True),
        ("03-30T12:00+02:00", "02:30", "03-31T02:30+02:00", False),
        ("10-25T23:00+02:00", "tomorrow 9am", "10-26T09:00+01:00", False),
        ("10-25T23:00+02:00", "02:30", "10-26T02:30+02:00", True),
        ("10-26T02:45+02:00", "02:30", "10-26T02:30+01:00", True),
        ("10-26T02:45+01:00", "02:30", "10-27T02:30+01:00", False),
        ("01-15T10:00+01:00", "2031-07-01 09:00", "07-01T09:00+02:00", False),
        ("01-15T10:00+01:00", "tomorrow midnight", "01-16T00:00+01:00", True),
    ],
)
def test_time_follows_the_local_clock(now, text, due, warns):
    reading = parse_due(text, at(f"2031-{now}"))
    assert (reading.seconds, bool(reading.warning)) == (at(f"2031-{due}"), warns)


@pytest.mark.parametrize(
    ("text", "seconds", "advice"),
    [("14.30", 14.3, "14:30"), ("9.05", 9.05, "09:05"), ("0900", 900, "09:00"), ("930", 930, "09:30"), ("3M", 180, "")],
)
def test_doubtful_delay_keeps_its_meaning_with_a_warning(cli, daemon, text, seconds, advice):
    daemon.answers["send"] = sent()
    result = cli("send", "w", "x", "--after", text)
    assert (result.code, daemon.params_of("send")[0].after_s) == (0, seconds)
    assert result.err.startswith("warning: --after")
    assert advice in result.err


def test_send_prints_the_due_time(cli, daemon):
    due = int(at("2036-07-20T09:00+02:00") * 1000)
    daemon.answers["send"] = sent(view(state="scheduled", ts=NOW, at=due, exit_code=0))
    assert "2036-07-20 09:00:00 CEST" in cli("send", "w", "x", "--after", "10m").text


def test_time_spent_reading_the_body_does_not_move_the_due_time(cli, daemon, monkeypatch):
    clock = [MORNING]

    def read_slowly(*_):
        clock[0] += 600
        return b"x"

    for module in (options, send):
        patch_in_module(monkeypatch, module, time, time=lambda: clock[0])
    monkeypatch.setattr("fleettrio.cli.messages.send.read_body", read_slowly)
    daemon.answers["send"] = sent()
    assert cli("send", "w", "-", "--after", "11:00").code == 0
    assert daemon.params_of("send")[0].after_s == 3_000


@pytest.mark.parametrize("words", ["--after 2:30 pm", "--after 1h 30m", "--expires 90 minutes"])
def test_unquoted_second_word_causes_a_warning(cli, daemon, words):
    daemon.answers["send"] = sent()
    result = cli("send", "w", *words.split())
    assert (result.code, result.err.startswith("warning: ")) == (0, True)


@pytest.mark.parametrize(
    ("text", "since"),
    [
        ("2h", "2031-01-15T08:00"),
        ("3 days ago", "2031-01-12T10:00"),
        ("9:00", "2031-01-15T09:00"),
        ("2:30pm", "2031-01-14T14:30"),
        ("today", "2031-01-15T00:00"),
        ("Yesterday 18:00", "2031-01-14T18:00"),
        ("2030-12-24", "2030-12-24T00:00"),
        ("2031-01-15T08:00:00Z", "2031-01-15T09:00"),
    ],
)
def test_since_spellings(text, since):
    assert parse_since(text, MORNING).seconds == at(f"{since}+01:00")


@pytest.mark.parametrize("text", ["", "soon", "tomorrow", "today 11:00", "2030-02-30", "-2h"])
def test_invalid_or_future_since_is_refused(text):
    with pytest.raises(ValueError, match=r"not a valid time|in the future"):
        parse_since(text, MORNING)


@pytest.mark.parametrize(("text", "warns"), [("18.00", True), ("0900", True), ("930", True), ("600", False)])
def test_since_warns_of_a_number_that_looks_like_a_time(text, warns):
    assert bool(parse_since(text, MORNING).warning) == warns
