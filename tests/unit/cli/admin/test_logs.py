"""`fleettrio logs` without a daemon, on logs that the daemon's logger wrote."""

import json
import os
import signal

import pytest

from fleettrio._util.observe import get_logger, set_up_log
from fleettrio.config.paths import resolve_paths
from fleettrio.daemon.store.lock import hold_lock

TRACE, OTHER_TRACE = "aaaa" + "1" * 24 + "bbbb", "aaaa" + "2" * 24 + "cccc"
FIRST, REPLY, OTHER = (f"019a0000-0000-7000-8000-00000000{end}" for end in ("d001", "d002", "d003"))


@pytest.fixture
def path(home):
    paths = resolve_paths(os.environ)
    paths.state_dir.mkdir()
    return paths.log_file


def write_conversations(path, form="json"):
    target = set_up_log(level="debug", form=form, file=str(path))
    log = get_logger("test")
    log.info("unrelated")
    log.info("only-message", msg_id=FIRST)
    log.debug("both", trace_id=TRACE, msg_id=FIRST)
    log.error("reply", trace_id=TRACE, msg_id=REPLY, exc_info=ValueError("cause"))
    log.warning("other", trace_id=OTHER_TRACE, msg_id=OTHER, detail="two words")
    target.close()


def events(result):
    assert result.code == 0, result.err
    return [json.loads(line).get("event") for line in result.out.splitlines()]


@pytest.mark.parametrize(
    ("options", "first"),
    [((), 70), (("-n", "3"), 117), (("-n3",), 117), (("--tail", "all"), 0), (("-n", "0"), 120), (("-n", "999"), 0)],
)
def test_last_lines_span_the_rotated_files(cli, path, options, first):
    for suffix, start in ((".2", 0), (".1", 40), ("", 80)):
        path.with_name(path.name + suffix).write_text("".join(f"{n}\n" for n in range(start, start + 40)))
    assert [*map(int, cli("logs", *options).out.split())] == [*range(first, 120)]


@pytest.mark.parametrize(
    "options", [("-n", "-1"), ("-n", "9" * 30), ("--level", "loud"), ("--trace", ""), ("--trace", "aaaa")]
)
def test_bad_or_ambiguous_option_is_a_usage_error(cli, path, options):
    write_conversations(path)
    result = cli("logs", *options)
    assert (result.code, result.out) == (2, b"")


def test_record_is_one_line_above_its_traceback(cli, path):
    write_conversations(path)
    *_, reply, traceback, other = (line.split(maxsplit=2) for line in cli("logs").out.decode().splitlines())
    assert reply[2] == f"error   test: reply trace_id={TRACE} msg_id={REPLY}"
    assert traceback == ["ValueError:", "cause"]
    assert other[2].endswith(' detail="two words"')


def test_json_output_is_the_raw_records(cli, path):
    write_conversations(path)
    assert cli("logs", "--json").out == path.read_bytes()


@pytest.mark.parametrize("form", ["json", "console"])
def test_level_keeps_lines_that_have_none(cli, path, form):
    write_conversations(path, form)
    path.write_bytes(path.read_bytes() + b"Traceback, unfinished")
    out = cli("logs", "--level", "error").out.decode()
    assert [word for word in ("unrelated", "reply", "cause", "other", "unfinished") if word in out] == [
        "reply",
        "cause",
        "unfinished",
    ]


@pytest.mark.parametrize("form", ["json", "console"])
@pytest.mark.parametrize("given", [TRACE, TRACE.upper(), "aaaa1", "bbbb", FIRST, "d002"])
def test_trace_selects_the_whole_conversation(cli, path, given, form):
    write_conversations(path, form)
    out = cli("logs", "--trace", given).out.decode()
    words = ("unrelated", "only-message", "both", "reply", "cause", "other")
    assert [word for word in words if word in out] == ["only-message", "both", "reply", "cause"]


@pytest.mark.parametrize(("given", "code"), [("ffff", 3), ("f" * 32, 3), ("@last", 7)])
def test_unresolved_trace_fails(cli, path, given, code):
    write_conversations(path)
    assert cli("logs", "--trace", given).code == code


@pytest.mark.parametrize("options", [(), ("--json",)])
def test_hostile_content_is_escaped(cli, path, options):
    nasty = "\x1b]0;x\x07\x9b2J\r\u202e\x7f"
    records = [
        dict.fromkeys(("event", "timestamp", "level", "part", "exception", nasty), nasty) | {"list": [nasty]},
        {"event": "odd", "level": [], "trace_id": {}, "timestamp": "0001-01-01T00:00:00+23:00"},
        {"event": "\ud800"},
        [1],
    ]
    lines = [json.dumps(record).encode() for record in records] + [nasty.encode(), b"\xff\x9b\0", b"9" * 5000]
    lines += [b'{"event":"deep","x":%b}' % (b"[" * depth + b"]" * depth) for depth in range(800, 1100, 3)]
    path.write_bytes(b"\n".join(lines))
    result = cli("logs", "-n", "all", *options)
    shown = result.out.decode().split("\n")[:-1]
    assert result.code == 0
    assert len(shown) == len(lines) + (not options), "text output has one more line, for the traceback"
    assert all(line.isprintable() for line in shown)


def test_configured_file_is_read_and_the_other_output_is_named(cli, home, path):
    (home / "fleettrio.toml").write_text('[log]\nfile = "mine.log"\n')
    write_conversations(home / "mine.log")
    path.write_text("crash\n")
    result = cli("logs", "--json", "-n", "1")
    assert events(result) == ["other"]
    assert str(path) in result.err


@pytest.mark.parametrize("config", ["[hots]\n", '[log]\nfile = "/dev/stderr"\n'])
def test_default_file_is_the_fallback(cli, home, path, config):
    (home / "fleettrio.toml").write_text(config)
    write_conversations(path)
    assert events(cli("logs", "--json", "-n", "1")) == ["other"]


def test_missing_log_is_empty_and_a_pipe_is_refused(cli, path):
    result = cli("logs")
    assert events(result) == []
    assert str(path) in result.err
    os.mkfifo(path)
    assert cli("logs").code == 3


def test_daemon_that_logs_elsewhere_is_named(cli, path):
    path.touch()
    with hold_lock(resolve_paths(os.environ).store):
        assert str(os.getpid()) in cli("logs").err
        with path.open("ab"):
            assert cli("logs").err == ""


def test_follow_waits_for_the_file_and_a_future_trace_until_interrupted(cli, path):
    with cli.start("logs", "-f", "--json", "--trace", FIRST) as process:
        assert process.stderr.readline()
        write_conversations(path)
        found = [json.loads(process.stdout.readline())["event"] for _ in range(3)]
        process.send_signal(signal.SIGINT)
        assert (process.wait(60), process.stdout.read()) == (0, b"")
    assert found == ["only-message", "both", "reply"]


def test_follow_exits_silently_when_its_pipe_closes(cli, path):
    path.write_text("zero\none\n")
    with cli.start("logs", "-fn", "1") as process:
        assert process.stdout.readline() == b"one\n"
        process.stdout.close()
        assert (process.wait(60), process.stderr.read()) == (3, b"")
