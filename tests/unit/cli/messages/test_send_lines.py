"""`send --lines`: one message per JSON input line, and one JSON result for each."""

import base64
import json
import re
import threading
import tracemalloc
from pathlib import Path
from typing import Any

import msgspec
import pytest

from fleettrio import schema
from fleettrio.cli.messages.line_input import read_batches
from fleettrio.cli.messages.send_lines import parse_line
from fleettrio.client.connection import REQUEST_LIMIT
from fleettrio.daemon.socket.jsonrpc import CallError
from tests.support.cli.fake_daemon import Cli, FakeDaemon


def parse_results(text: str) -> list[dict[str, Any]]:
    return [json.loads(line) for line in text.splitlines()]


def ndjson(*lines: object) -> bytes:
    return b"".join(json.dumps(line).encode() + b"\n" for line in lines)


def accept(params: schema.SendMany) -> schema.SentMany:
    """Accept every message, using the start of its body as its id."""
    return schema.SentMany(
        [schema.Sent([schema.SentStatus(m.body.decode()[:20], "gid", "waiting")]) for m in params.messages]
    )


def test_each_line_is_sent_and_gets_a_result(cli: Cli, daemon: FakeDaemon) -> None:
    daemon.answers["send_many"] = accept
    lines = ndjson(
        {"to": "worker@beta", "text": "one"},
        {"to": ["a", "b"], "body": base64.b64encode(b"two").decode(), "when": "now", "key": "k", "expires_s": 60},
        {"to": "a, b", "text": "three", "wants_reply": False},
    )
    result = cli("send", "--lines", stdin=lines)
    assert result.code == 0, result.err
    assert [(line["line"], line["messages"][0]["msg_id"]) for line in parse_results(result.text)] == [
        (1, "one"),
        (2, "two"),
        (3, "three"),
    ]
    [params] = daemon.params_of("send_many")
    assert params.messages == [
        schema.Send(to=["worker@beta"], body=b"one"),
        schema.Send(to=["a", "b"], body=b"two", when="now", key="k", expires_s=60.0),
        schema.Send(to=["a", "b"], body=b"three", wants_reply=False),
    ]


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        (b"hello", "JSON:"),
        (b"[1]", "object"),
        (b'{"to": "a"}', "`text`"),
        (b'{"to": "a", "text": "x", "body": ""}', "`body`"),
        (b'{"to": "a", "text": 5}', "text:"),
        (b'{"to": "a", "body": "%%"}', "body"),
        (b'{"text": "x"}', "to"),
        (b'{"to": "", "text": "x"}', "to:"),
        (b'{"to": [], "text": "x"}', "to:"),
        (b'{"to": 5, "text": "x"}', "to:"),
        (b'{"to": ["a", 5], "text": "x"}', "to[1]:"),
        (b'{"to": "a", "text": ""}', "text:"),
        (b'{"to": "a", "body": ""}', "body:"),
        (b'{"to": "a", "text": "x", "expires_s": 1e999}', "range"),
        (b'{"to": "a", "text": "x", "expires_s": 0}', "expires_s:"),
        (b'{"to": "a", "text": "\\ud800 alone"}', "JSON: unexpected end of escaped utf-16 surrogate pair"),
        (b'{"to": "a", "text": "x", "when": "never"}', "when:"),
        (b'{"to": "a", "text": "x", "colour": "red"}', "colour"),
        (b'{"to": "a", "text": "\xff"}', "JSON:"),
        (b'{"to": "a", "text": "x", "priority": 5.5}', "priority:"),
        (b'{"to": "a", "text": "x", "priority": NaN}', "NaN"),
        (b'{"to": "a", "text": "x", "after_s": "nan"}', "range"),
        (b'{"to": "a", "text": "x", "any": "perhaps"}', "any:"),
        (b'{"to": "a", "text": null}', "`text`"),
        (b'{"to": "a", "text": "cut', "JSON:"),
        (b'{"to": "a",', "JSON:"),
        (b"{", "JSON:"),
        (b"[INFO] starting", "JSON:"),
        (b'[{"to": "a", "text": "x"},]', "JSON:"),
        (b"[" + b'{"to": "a", "text": "x"},' * 100_000 + b"{}]", "jq"),
        (b"[" * 100_000, "JSON:"),
        (b'{"to": "a", "text": "' + b"x" * REQUEST_LIMIT + b'"}', "bytes"),
    ],
    ids=lambda value: ascii(value[:50]),
)
def test_invalid_line_does_not_affect_others(cli: Cli, daemon: FakeDaemon, line: bytes, expected: str) -> None:
    daemon.answers["send_many"] = accept
    good = b'{"to": "a", "text": "good"}'
    result = cli("send", "--lines", stdin=b"\n".join((good, line, b"", good)))
    first, bad, last = parse_results(result.text)
    assert result.code == 2
    assert (bad["line"], bad["error"]["reason"], bad["error"]["exit_code"]) == (2, "bad-line", 2)
    assert expected in bad["error"]["message"]
    assert '"text"' in bad["error"]["hint"]
    assert (first["line"], last["line"]) == (1, 4)
    assert all(item["messages"][0]["state"] == "waiting" for item in (first, last))


MESSAGES = [{"to": ["a"], "text": 'zwölf "{[\\'}, {"to": ["b"], "text": "]},\n{"}]
LAYOUTS = {
    "jq": ("".join(json.dumps(each, indent=2) + "\n" for each in MESSAGES), [1, 7]),
    "array": (json.dumps(MESSAGES), [1, 2]),
    "indented-array": (json.dumps(MESSAGES, indent=4, ensure_ascii=False), [1, 2]),
    "sqlite": ("[" + ",\n".join(map(json.dumps, MESSAGES)) + "]\n", [1, 2]),
    "several-arrays": ("[]\n" + "\n".join(json.dumps([each]) for each in MESSAGES), [2, 3]),
}


@pytest.mark.parametrize("layout", LAYOUTS)
@pytest.mark.parametrize(("encoding", "newline"), [("utf-8", "\n"), ("utf-8-sig", "\r\n"), ("utf-16", "\r\n")])
def test_layouts_of_common_tools_are_read(cli: Cli, daemon: FakeDaemon, layout, encoding, newline) -> None:
    daemon.answers["send_many"] = accept
    text, numbers = LAYOUTS[layout]
    result = cli("send", "--lines", stdin=text.replace("\n", newline).encode(encoding))
    assert (result.code, [each["line"] for each in parse_results(result.text)]) == (0, numbers)
    sent = [message for params in daemon.params_of("send_many") for message in params.messages]
    assert sent == [schema.Send(to=each["to"], body=each["text"].encode()) for each in MESSAGES]


@pytest.mark.parametrize(("old", "new", "expected"), [('"b"', "b", "line 10 "), ("\n]", "", "truncated")])
def test_damaged_array_is_one_error_and_sends_nothing(cli: Cli, daemon: FakeDaemon, old, new, expected) -> None:
    result = cli("send", "--lines", stdin=LAYOUTS["indented-array"][0].replace(old, new).encode())
    [bad] = parse_results(result.text)
    assert (result.code, bad["error"]["reason"], daemon.params_of("send_many")) == (2, "bad-line", [])
    assert expected in bad["error"]["message"]


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        ({"priority": 5.0, "attempts": 2.0, "key": 17.0}, {"priority": 5, "attempts": 2, "key": "17"}),
        (
            {"priority": "5", "any": "True", "live": 1, "key": "1.0"},
            {"priority": 5, "any": True, "live": True, "key": "1.0"},
        ),
        (dict.fromkeys({*schema.Send.__struct_fields__} - {"to"}), {}),
        (dict.fromkeys({*schema.Send.__struct_fields__} - {"to", "body"}, ""), {}),
    ],
)
def test_cells_of_an_exported_table_are_read(given, expected) -> None:
    line = ndjson({"to": "a", "text": "x", **given})
    assert parse_line(line) == schema.Send(to=["a"], body=b"x", **expected)


def test_folders_are_relative_to_the_command(tmp_path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", "/home/ann")
    here = tmp_path.resolve()

    def parse(**fields):
        return parse_line(ndjson({"to": "a", "text": "x", **fields}))

    assert [parse(cwd=cwd).cwd for cwd in (".", "a/b", "~/p", "/p", "")] == [
        str(here),
        f"{here}/a/b",
        "/home/ann/p",
        "/p",
        "",
    ]
    assert parse(directory="..").directory == str(here.parent)
    assert (parse(paths="a/x").cwd, parse(paths="a/x").paths) == (str(here), ["a/x"])
    assert parse(on_stale="drop").cwd == str(here)


def test_exit_code_reflects_worst_outcome(cli: Cli, daemon: FakeDaemon) -> None:
    statuses = [
        schema.SentStatus("m", "gid", "failed", "broker-unreachable", exit_code=8),
        schema.SentStatus("m", "g", "waiting"),
    ]
    unknown = schema.Sent(error=schema.NotSent("no-such-recipient", "no agent x", "fleettrio list", 3))
    daemon.answers["send_many"] = [
        schema.SentMany([schema.Sent(statuses)]),
        schema.SentMany([unknown, schema.Sent(statuses)]),
    ]
    line = {"to": "a", "text": "x"}
    assert cli("send", "--lines", stdin=ndjson(line)).code == 8
    result = cli("send", "--lines", stdin=ndjson(line, line))
    assert result.code == 3
    assert parse_results(result.text)[0] == {
        "line": 1,
        "error": {"reason": "no-such-recipient", "message": "no agent x", "hint": "fleettrio list", "exit_code": 3},
    }


def test_large_input_is_split_into_ordered_batches(cli: Cli, daemon: FakeDaemon) -> None:
    daemon.answers["send_many"] = accept
    result = cli("send", "--lines", stdin=ndjson(*[{"to": "a", "text": f"{n}"} for n in range(300)]))
    assert result.code == 0, result.err
    assert [line["messages"][0]["msg_id"] for line in parse_results(result.text)] == [str(n) for n in range(300)]
    assert max(len(params.messages) for params in daemon.params_of("send_many")) <= 256
    large = [{"to": "a", "text": f"{n} " + "x" * 500_000} for n in range(6)]
    assert cli("send", "--lines", stdin=ndjson(*large)).code == 0
    assert [m.body[:1] for p in daemon.params_of("send_many")[2:] for m in p.messages] == [b"%d" % n for n in range(6)]


def test_byte_order_mark_is_skipped_where_files_were_joined(cli: Cli, daemon: FakeDaemon) -> None:
    daemon.answers["send_many"] = accept
    line = b'\xef\xbb\xbf{"to": "a", "text": "good"}'
    for stdin in (line, line + b"\n"):
        assert cli("send", "--lines", stdin=stdin).code == 0
    result = cli("send", "--lines", stdin=line + b"\n" + line)
    assert [("error" in item) for item in parse_results(result.text)] == [False, False]


def test_retry_hint_is_printed_once(cli: Cli, daemon: FakeDaemon) -> None:
    failed = schema.SentStatus("m", "gid", "failed", "broker-unreachable", exit_code=8)
    daemon.answers["send_many"] = lambda params: schema.SentMany([schema.Sent([failed])] * len(params.messages))
    result = cli("send", "--lines", stdin=ndjson(*[{"to": "a", "text": f"{n}"} for n in range(300)]))
    assert result.code == 8
    assert result.err.count("fleettrio show ID") == 1


def test_blank_input_sends_nothing(cli: Cli, daemon: FakeDaemon) -> None:
    result = cli("send", "--lines", stdin=b"\n \n")
    assert (result.code, result.text, daemon.params_of("send_many")) == (0, "", [])


def test_rejected_batch_reports_error_for_each_line(cli: Cli, daemon: FakeDaemon) -> None:
    daemon.answers["send_many"] = CallError(3, "no-identity", "the caller is unidentified", "fleettrio attach")
    result = cli("send", "--lines", stdin=ndjson({"to": "a", "text": "x"}, {"to": "b", "text": "y"}))
    assert result.code == 3
    assert [line["error"]["reason"] for line in parse_results(result.text)] == ["no-identity", "no-identity"]


def test_daemon_exit_marks_batch_unknown_and_stops_sending(cli: Cli, daemon: FakeDaemon) -> None:
    daemon.answers["send_many"] = daemon.hang

    def kill() -> None:
        while daemon.called.get(timeout=90) != "send_many":
            pass
        daemon.stop()

    killer = threading.Thread(target=kill)
    killer.start()
    result = cli("send", "--lines", stdin=ndjson(*[{"to": "a", "text": f"{n}"} for n in range(300)]))
    killer.join()
    assert result.code == 5
    lines = parse_results(result.text)
    assert {line["error"]["reason"] for line in lines} == {"unknown"}
    assert len(lines) <= 256
    assert f"line {len(lines)} " in result.err.replace("\n       ", " ")


@pytest.mark.parametrize("extra", [("worker",), ("--when", "now"), ("--file", "x"), ("--retry", "1234"), ("--any",)])
def test_lines_rejects_other_arguments(cli: Cli, daemon: FakeDaemon, extra: tuple[str, ...]) -> None:
    result = cli("send", "--lines", *extra, stdin=b"")
    assert result.code == 2
    assert daemon.params_of("send_many") == []


def test_the_reference_and_the_hint_list_every_key(cli: Cli, daemon: FakeDaemon) -> None:
    page = (Path(__file__).parents[4] / "docs/reference/messaging.md").read_text("utf-8")
    words = set(re.findall(r"`(\w+)`", page.partition("\n## Batches")[2].partition("\n#")[0]))
    keys = {field.name for field in msgspec.structs.fields(schema.Send)} - {"files"}
    assert keys <= words
    [bad] = parse_results(cli("send", "--lines", stdin=b'{"to": "a", "text": "x", "colour": "red"}').text)
    assert keys - {"body"} <= set(re.findall(r"\w+", bad["error"]["hint"]))


def test_rest_of_an_overlong_line_is_discarded_without_copying() -> None:
    """The memory allocated for each further read must not depend on the part of the line that is kept."""
    chunk, peaks = b"x" * 65_536, []

    class Pipe:
        def read1(self, _size: int) -> bytes:
            current, peak = tracemalloc.get_traced_memory()
            peaks.append(peak - current)
            tracemalloc.reset_peak()
            return chunk if len(peaks) < 100 else b"\nnext" if len(peaks) == 100 else b""

    tracemalloc.start()
    try:
        lines = [line for batch in read_batches(Pipe()) for line in batch]
    finally:
        tracemalloc.stop()
    assert [(number, len(line)) for number, line in lines] == [(1, REQUEST_LIMIT), (2, 4)]
    assert max(peaks[50:99]) <= 2 * len(chunk)
