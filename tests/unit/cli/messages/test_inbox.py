"""Commands that display messages and status: layout, sanitising, exact bytes and acknowledgement."""

import os
import re
import signal
from typing import Any

import msgspec
import pytest
from rich.cells import cell_len

from fleettrio import schema
from fleettrio.cli.common.fleet_view import format_trust
from fleettrio.daemon.methods.attention.wording import worded
from fleettrio.daemon.socket.jsonrpc import CallError
from fleettrio.schema.attention import Attention, AttentionItem
from tests.support.cli.canned import HOSTILE, MSG, TRACE, fleet, host, journal, message, status, view
from tests.support.cli.fake_daemon import Cli, CliResult, FakeDaemon

HOSTILE_VIEW = view(
    sender=HOSTILE, recipient=HOSTILE * 5, sentence=HOSTILE * 8, detail=HOSTILE, preview=HOSTILE, reason="unroutable"
)
SHOWN = schema.Shown([HOSTILE_VIEW], [journal(), journal(peer=HOSTILE, detail=HOSTILE * 9)])
RECALLED = schema.Shown([msgspec.structs.replace(HOSTILE_VIEW, state="recalled")], SHOWN.journal)
TRACED = schema.Traced("ab" * 16, [HOSTILE_VIEW, view()], [journal()], ["gamma"])


def assert_safe_output(result: CliResult, columns: int = 80) -> None:
    """Assert that the output fits `columns` and that peer text injects no control characters or lines."""
    for line in result.text.splitlines() + result.err.splitlines():
        assert cell_len(line) <= columns, line
        assert not line.startswith("next: rm"), line
    for forbidden in "\x1b\x07\u202e\r":
        assert forbidden not in result.text + result.err


@pytest.mark.parametrize(
    ("args", "method", "answer"),
    [
        ((), "status", status()),
        (("status",), "status", status()),
        (("inbox",), "inbox", schema.InboxRows("human", [view(), HOSTILE_VIEW])),
        (("inbox", "--sent", "--all"), "inbox", schema.InboxRows("human", [HOSTILE_VIEW])),
        (("show", "9f31c2d4"), "show", SHOWN),
        (("cancel", "9f31c2d4"), "cancel", RECALLED),
        (("trace", "9f31c2d4", "--local"), "trace", TRACED),
        (("ping", "beta"), "ping", schema.Pong("beta", 12.34, "0.1.0", -1500, False, "worker", HOSTILE)),
    ],
)
def test_output_fits_terminal_and_is_sanitised(
    cli: Cli, daemon: FakeDaemon, args: tuple[str, ...], method: str, answer: Any
) -> None:
    daemon.answers[method] = answer
    result = cli(*args)
    assert result.code == 0, result.err
    assert result.out
    assert_safe_output(result)
    if args:
        as_json = cli(*args, "--json")
        assert as_json.decoded(schema.METHODS[method][1]) == answer
        assert as_json.err == ""


def test_piped_list_is_sanitised_and_not_truncated(cli: Cli, daemon: FakeDaemon) -> None:
    daemon.answers["list"] = fleet()
    result = cli("list")
    assert_safe_output(result, columns=1000)
    assert "a-worker-with-quite-a-long-name1@alpha " in result.text
    assert "worker · groups: one-group-with-a-name, another-one\n" in result.text
    assert "…" not in result.text
    assert cli("list", "--json").decoded(schema.Fleet) == fleet()


def _messages() -> schema.InboxRows:
    long = view(gid="1" * 32, preview="please look at all of this " * 8)
    rows = [long, HOSTILE_VIEW, view(gid="2" * 32, is_head=True, sentence="7 of 8 " * 20)]
    return schema.InboxRows("human", rows, 3)


@pytest.mark.parametrize("args", [("inbox",), ("inbox", "--sent")])
def test_inbox_prints_one_line_per_message_with_full_id_and_time(
    cli: Cli, daemon: FakeDaemon, args: tuple[str, ...]
) -> None:
    daemon.answers["inbox"] = _messages()
    for lines in (cli(*args).text.splitlines(), cli.on_terminal(*args)):
        assert len(lines) == 4
        assert max(map(cell_len, lines)) <= 80
        for line in lines[1:]:
            assert re.match(r"9f31c2d4  20[0-9-]{8}  ", line)
            assert line.endswith("…")


def test_inbox_uses_blocks_on_narrow_terminal(cli: Cli, daemon: FakeDaemon) -> None:
    daemon.answers["inbox"] = _messages()
    lines = cli.on_terminal("inbox", "--sent", columns=40)
    assert lines.count("9f31c2d4") == 3
    assert max(map(cell_len, lines)) <= 40
    assert "  TO       worker@beta" in lines


@pytest.mark.parametrize(("offset_ms", "shown"), [(-4, "+0.0 s"), (-1500, "-1.5 s"), (90, "+0.1 s")])
def test_clock_offset_never_shows_negative_zero(cli: Cli, daemon: FakeDaemon, offset_ms: int, shown: str) -> None:
    known = fleet()
    known.hosts[1] = msgspec.structs.replace(known.hosts[1], offset_ms=offset_ms)
    daemon.answers |= {"list": known, "ping": schema.Pong("beta", 12.34, "0.1.0", offset_ms, True)}
    assert f"clock {shown}" in cli("ping", "beta").text
    assert shown in cli("list").text


def test_truncated_inbox_shows_total(cli: Cli, daemon: FakeDaemon) -> None:
    daemon.answers["inbox"] = schema.InboxRows("human", [view()], 73)
    stderr = cli("inbox", "--sent").err
    assert re.findall(r"\d+|--limit", stderr) == ["1", "73", "--limit"]
    assert cli("inbox", "--json").decoded(schema.InboxRows).total == 73
    daemon.answers["inbox"] = schema.InboxRows("human", [view()], 1)
    assert cli("inbox").err == ""


@pytest.mark.parametrize(
    ("states", "code"),
    [
        (["recalled"], 0),
        (["superseded"], 0),
        (["expired"], 0),
        (["held", "recalled"], 0),
        (["injected"], 3),
        (["held", "injected"], 3),
        (["drained"], 3),
        (["unconfirmed"], 3),
        (["failed"], 3),
        (["waiting"], 6),
        (["unknown"], 6),
    ],
)
def test_cancel_succeeds_only_if_delivery_is_prevented(
    cli: Cli, daemon: FakeDaemon, states: list[str], code: int
) -> None:
    daemon.answers["cancel"] = schema.Shown([view(state=state) for state in states], [])
    assert cli("cancel", "9f31c2d4").code == code


def test_overview_shows_hosts_agents_and_problems(cli: Cli, daemon: FakeDaemon) -> None:
    daemon.answers["status"] = status()
    shown = cli().text
    for expected in (
        "alpha",
        "fleet prod-fleet",
        "connected",
        "3 queued",
        "lead",
        "working",
        "beta · unknown",
        "unknown-key",
    ):
        assert expected in shown
    assert "problem: beta refuses our messages" in shown
    assert "next: on beta: fleettrio host import fleet.cbor" in shown


def test_overview_names_the_command_that_shows_an_unfinished_run(cli: Cli, daemon: FakeDaemon) -> None:
    run = worded(AttentionItem(id="1", kind="run", host="beta", target="plan", state="running"), "beta", "alpha")
    daemon.answers |= {"status": status(), "attention": Attention([], [run])}
    assert "fleettrio review --name plan@beta" in cli().text


def test_trust_is_mutual_only_after_host_is_seen(cli: Cli, daemon: FakeDaemon, snapshot) -> None:
    hosts = [
        host("alpha", trusted=False),
        host("beta"),
        host("gamma", status="never-heard", heard_at=0),
        host("delta", status="revoked", trusted=False),
        host("omega", refuses_us="unknown-host"),
    ]
    snapshot("trust", "".join(f"{entry.host}: {format_trust(entry)}\n" for entry in hosts))
    assert format_trust(host("alpha")) == "-"
    daemon.answers["status"] = status(fleet=schema.Fleet("alpha", "prod-fleet", hosts, []))
    shown = cli().text
    assert f"alpha (here) · up · {format_trust(hosts[0])}" in shown
    assert format_trust(hosts[1]) not in shown


def _both_sides() -> list[schema.MessageView]:
    """Return the sent and received records of a local message, and the sent record of a remote one."""
    here = {"recipient": "worker@alpha", "sentence": "delivered to worker"}
    return [
        view(direction="out", state="waiting", size=0, **here),
        view(direction="in", state="injected", preview="do it", **here),
        view("0190a000-0000-7000-8000-0000bbbb2222", size=0),
    ]


def test_show_prints_due_time_of_scheduled_message(cli: Cli, daemon: FakeDaemon) -> None:
    scheduled = view(state="scheduled", sentence="scheduled", at=4_000_000_000_000, expires_at=0)
    daemon.answers["show"] = schema.Shown([scheduled], [])
    text = cli("show", "@last").text
    assert re.search(r"created +\d.*\n +due +2096-\d\d-\d\d", text), text
    assert "expires" not in text
    assert "  since " not in text


def test_show_labels_sender_and_recipient_records(cli: Cli, daemon: FakeDaemon, snapshot) -> None:
    daemon.answers["show"] = schema.Shown(_both_sides(), [])
    shown = cli("show", "9f31c2d4").text
    snapshot("show_headings", "".join(line for line in shown.splitlines(keepends=True) if not line.startswith(" ")))
    assert "12 bytes: do it" in shown
    assert "0 bytes" not in shown, "the sender does not store the body, so its size is unknown"


def test_trace_prefers_recipient_record(cli: Cli, daemon: FakeDaemon) -> None:
    daemon.answers["trace"] = schema.Traced(TRACE, _both_sides(), [], [])
    lines = cli("trace", "9f31c2d4").text.splitlines()
    assert [line.split()[0] for line in lines if "@" in line] == ["9f31c2d4", "bbbb2222"]
    assert "delivered" in next(line for line in lines if line.startswith("9f31c2d4"))
    as_json = cli("trace", "9f31c2d4", "--json").decoded(schema.Traced)
    assert len(as_json.messages) == 3, "JSON output includes both records"


def test_a_table_is_plain_in_a_pipe(cli: Cli, daemon: FakeDaemon) -> None:
    daemon.answers["list"] = fleet()
    lines = cli("list").text.splitlines()
    assert lines[0].split() == ["AGENT", "STATE", "SINCE", "MODE", "WAKES", "QUEUED", "HARNESS,", "ROLE"]
    assert not any(line != line.rstrip() for line in lines)


@pytest.mark.parametrize(
    ("changes", "code"),
    [
        ({"problems": []}, 0),
        ({"problems": [], "broker": "standalone"}, 0),
        ({}, 3),
        ({"broker": "connecting"}, 8),
        ({"broker": "refused-login", "problems": []}, 8),
    ],
)
def test_status_check_sets_exit_code(cli: Cli, daemon: FakeDaemon, changes: dict[str, Any], code: int) -> None:
    daemon.answers["status"] = status(**changes)
    assert cli("status", "--check").code == code
    assert cli("status").code == 0


def test_show_body_writes_the_exact_bytes_to_a_pipe(cli: Cli, daemon: FakeDaemon) -> None:
    body = bytes(range(256)) * 100
    daemon.answers["body"] = schema.Body(MSG, body, "text")
    daemon.answers["show"] = schema.Shown([view()], [])
    with cli.start("show", "9f31c2d4", "--body") as process:
        out, _ = process.communicate(timeout=90)
    assert (process.returncode, out) == (0, body)
    assert cli("show", "9f31c2d4", "--body", "--json").decoded(schema.Body).body == body


def test_show_framed_prints_frame_unchanged(cli: Cli, daemon: FakeDaemon) -> None:
    text = "[fleettrio 5f1c77e2] message 9f31c2d4\n│ hi\n[fleettrio 5f1c77e2] end of 9f31c2d4 · no reply is wanted"
    daemon.answers["framed"] = schema.Framed(MSG, text)
    assert cli("show", "9f31c2d4", "--framed").text == text + "\n"
    assert cli("show", "9f31c2d4", "--framed", "--json").decoded(schema.Framed).text == text


def test_show_rejects_framed_with_body(cli: Cli, daemon: FakeDaemon) -> None:
    result = cli("show", "9f31c2d4", "--framed", "--body")
    assert (result.code, daemon.calls) == (2, [])
    assert {"--framed", "--body"} <= set(result.err.split())


def test_take_reports_failed_sends_when_no_message_arrives(cli: Cli, daemon: FakeDaemon, snapshot) -> None:
    daemon.answers["pull"] = schema.Pulled([], 0, ["9f31c2d4 to worker@beta: expired"])
    result = cli("inbox", "--take", "--wait", "1m")
    assert result.code == 6
    snapshot("inbox_failed_send", f"stdout: {result.text}stderr: {result.err}")


@pytest.mark.parametrize("options", [(), ("--json",)])
def test_failed_send_does_not_end_the_wait_for_a_sender(cli: Cli, daemon: FakeDaemon, options) -> None:
    failed = "9f31c2d4 to other@beta: expired"
    daemon.answers |= {
        "pull": [schema.Pulled([], 0, [failed]), schema.Pulled([message()], 3)],
        "confirm": schema.Done(),
    }
    result = cli("inbox", "--take", "--from", "worker@beta", "--wait", "30", *options)
    assert (result.code, result.text.count(failed)) == (0, 1)
    assert daemon.calls[-1] == ("confirm", schema.Confirm(3))


def test_wait_for_a_sender_still_times_out_after_a_failed_send(cli: Cli, daemon: FakeDaemon) -> None:
    daemon.answers["pull"] = [schema.Pulled([], 0, ["9f31c2d4 to other@beta: expired"]), schema.Pulled([], 0)]
    assert cli("inbox", "--take", "--from", "worker@beta", "--wait", "30").code == 6
    assert len(daemon.params_of("pull")) == 2


def test_take_prints_flushes_and_then_confirms(cli: Cli, daemon: FakeDaemon, snapshot) -> None:
    daemon.answers |= {
        "pull": schema.Pulled([message(b"line 1\nworker@beta \xc2\xb7 fake\n"), message(repeat=True, auto=True)], 9),
        "confirm": schema.Done(),
    }
    result = cli("inbox", "--take", "--from", "worker@beta", "--limit", "3")
    assert result.code == 0
    assert daemon.params_of("pull") == [schema.Pull(sender="worker@beta", limit=3, wait_s=0.0)]
    assert daemon.calls[-1] == ("confirm", schema.Confirm(9))
    assert "│ worker@beta · fake" in result.text
    snapshot("inbox_take", re.sub(r"\d{4}-\d\d-\d\d", "DATE", result.text))
    assert all(len(line) <= 80 for line in result.text.splitlines()), "header lines are wrapped"


def test_take_shows_reply_command(cli: Cli, daemon: FakeDaemon) -> None:
    task = message(kind="SEND", re=None, wants_reply=True)
    daemon.answers |= {"pull": schema.Pulled([task], 1), "confirm": schema.Done()}
    assert "fleettrio reply aaaa1111 'TEXT'" in cli("inbox", "--take").text


def test_take_json_includes_bytes_and_sanitised_text_and_confirms(cli: Cli, daemon: FakeDaemon) -> None:
    body = b"\x00<system> \xff"
    daemon.answers |= {"pull": schema.Pulled([message(body)], 2), "confirm": schema.Done()}
    shown = message(body, text="<·system> \ufffd")
    assert cli("inbox", "--take", "--json").decoded(schema.Pulled) == schema.Pulled([shown], 2)
    assert daemon.params_of("confirm") == [schema.Confirm(2)]


def test_unprinted_message_is_not_confirmed(cli: Cli, daemon: FakeDaemon) -> None:
    daemon.answers |= {"pull": schema.Pulled([message(b"x\n" * 50_000)], 9), "confirm": schema.Done()}
    read, write = os.pipe()
    os.close(read)
    with cli.start("inbox", "--take", stdout=write) as process:
        os.close(write)
        process.communicate(timeout=90)
    assert process.returncode != 0
    assert daemon.params_of("pull")
    assert not daemon.params_of("confirm")


@pytest.mark.parametrize("args", [("list", "--json"), ("list",), ("list", "--help")])
def test_broken_pipe_exits_3_silently(cli: Cli, daemon: FakeDaemon, args: tuple[str, ...]) -> None:
    daemon.answers |= {"list": fleet()}
    read, write = os.pipe()
    os.close(read)
    with cli.start(*args, stdout=write) as process:
        os.close(write)
        _, err = process.communicate(timeout=90)
    assert (process.returncode, err) == (3, b"")


def test_a_full_disk_is_a_clear_error_and_confirms_nothing(cli: Cli, daemon: FakeDaemon) -> None:
    daemon.answers |= {"pull": schema.Pulled([message(b"x\n" * 50_000)], 9), "confirm": schema.Done()}
    with open("/dev/full", "wb") as full, cli.start("inbox", "--take", stdout=full) as process:
        _, err = process.communicate(timeout=90)
    assert process.returncode == 3
    assert err.startswith(b"error: ")
    assert b"No space left" in err
    assert b"hint:" in err
    assert b"Traceback" not in err
    assert b"Exception" not in err
    assert not daemon.params_of("confirm")


def test_take_polls_in_calls_of_at_most_50_s(cli: Cli, daemon: FakeDaemon) -> None:
    daemon.answers |= {
        "pull": [schema.Pulled([], 0), schema.Pulled([message()], 3)],
        "confirm": schema.Done(),
    }
    result = cli("inbox", "--take", "--wait", "10m")
    assert result.code == 0
    assert "all done" in result.text
    assert [params.wait_s for params in daemon.params_of("pull")] == [50.0, 50.0]


def test_take_wait_timeout_exits_6(cli: Cli, daemon: FakeDaemon) -> None:
    daemon.answers["pull"] = schema.Pulled([], 0)
    assert cli("inbox", "--take").code == 0
    assert cli("inbox", "--take", "--wait", "0.1").code == 6


def test_ctrl_c_while_waiting_for_a_message_confirms_nothing(cli: Cli, daemon: FakeDaemon) -> None:
    daemon.answers["pull"] = daemon.hang
    with cli.start("inbox", "--take", "--wait", "50") as process:
        while daemon.called.get(timeout=90) != "pull":
            pass
        process.send_signal(signal.SIGINT)
        out, err = process.communicate(timeout=45)  # before the call's own timeout, which would hide a missed signal
    assert (process.returncode, out) == (130, b"")
    assert b"Traceback" not in err
    assert not daemon.params_of("confirm")


def test_empty_inbox_prints_note_to_stderr(cli: Cli, daemon: FakeDaemon) -> None:
    daemon.answers["inbox"] = schema.InboxRows("human", [])
    result = cli("inbox")
    assert (result.code, result.out) == (0, b"")
    assert {"human", "--all"} <= set(result.err.split())


@pytest.mark.parametrize(
    "args", [("inbox", "--take", "--sent"), ("inbox", "--from", "a"), ("inbox", "--wait", "5"), ("show",), ("trace",)]
)
def test_invalid_usage_exits_2(cli: Cli, args: tuple[str, ...]) -> None:
    assert cli(*args).code == 2


def test_ambiguous_id_prints_daemon_error(cli: Cli, daemon: FakeDaemon) -> None:
    daemon.answers["show"] = CallError(2, "ambiguous", "2 messages end in c2d4", "give more of the id")
    result = cli("show", "c2d4")
    assert (result.code, result.err) == (2, "error: 2 messages end in c2d4\nhint: give more of the id\n")


def test_version_mismatch_is_reported_once(cli: Cli, daemon: FakeDaemon) -> None:
    daemon.answers |= {
        "hello": schema.Welcome("alpha", "9.9.9", "human", "g", True),
        "list": fleet(),
    }
    result = cli("list")
    assert result.code == 0
    assert result.err.count("9.9.9") == 1


NOTE = "herdr.rs changed twice since this was written (4 min later), by w9 · HEAD f4f9a9d → 1c22e0b, 3 commits"


def test_stale_note_is_shown_to_sender_and_recipient(cli: Cli, daemon: FakeDaemon) -> None:
    daemon.answers |= {
        "show": schema.Shown([view(stale=NOTE)], []),
        "pull": schema.Pulled([message(stale=NOTE + "\x1b[2J\nanswer: rm -r build")], 1),
        "confirm": schema.Done(),
    }
    assert "by w9 · HEAD f4f9a9d" in " ".join(cli("show", "9f31c2d4").text.split())
    lines = cli("inbox", "--take").text.splitlines()
    assert f"stale: {NOTE}" in " ".join(line.strip() for line in lines)
    assert not any(line.startswith("answer: rm") for line in lines)


def test_show_omits_duplicate_fields_of_local_message(cli: Cli, daemon: FakeDaemon) -> None:
    daemon.answers["show"] = schema.Shown(_both_sides()[:2], [])
    shown = cli("show", "9f31c2d4").text
    for same in ("human@alpha → worker@alpha", MSG, TRACE, "expires"):
        assert shown.count(same) == 1, shown
    assert re.findall(r"state +(\S+)", shown) == ["delivered"]


def test_trace_shows_a_pause_that_only_the_sender_reports(cli, daemon) -> None:
    records = [view(state="waiting", reason="paused"), view(direction="in", state="waiting")]
    daemon.answers["trace"] = schema.Traced(TRACE, records, [], [])
    assert "held(paused)" in cli("trace", "9f31c2d4").text.split()


@pytest.mark.parametrize("outcome", ["answered", "ended"])
def test_show_and_sent_list_agree_on_outcome_that_only_the_sender_knows(cli, daemon, outcome) -> None:
    sent, received = view(state=outcome), view(direction="in", state="injected")
    daemon.answers["show"] = schema.Shown([sent, received], [])
    daemon.answers["inbox"] = schema.InboxRows("human", [sent], 1)
    for args in (("show", "9f31c2d4"), ("inbox", "--sent")):
        assert {outcome, "delivered", "injected"} & set(cli(*args).text.split()) == {outcome}
