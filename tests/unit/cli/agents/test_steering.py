"""`peek`, `interrupt`, `approve`, `deny` and `cancel --interrupt`, against a fake daemon."""

import contextlib
import os
import pty
import shlex
import signal
import termios

import msgspec
import pytest

from fleettrio import schema
from fleettrio.daemon.socket.jsonrpc import CallError
from fleettrio.schema.steering import Decide, Decided, DialogView, Interrupt, Interrupted, Peek, Peeked, TaskView
from tests.support.cli.canned import HOSTILE, MSG, NOW, TRACE, agent, fleet, status, view
from tests.support.cli.fake_daemon import FakeDaemon

AGENT = "worker@beta"
DIALOG = DialogView(request="r7", text="Bash: make install")
SILENT = CallError(8, "host-silent", "beta is unresponsive", "")


def task(text="fix the parser", since=NOW):
    return TaskView(msg_id=MSG, short=MSG[-8:], trace_id=TRACE, sender="lead@alpha", text=text, since=since)


def peeked(**changes):
    fields = {"agent": AGENT, "status": "working", "since": NOW, "turn": "t3", "may": ["interrupt", "approve"]}
    return Peeked(**fields | changes)


def commands(text):
    return [shlex.split(line[line.index("fleettrio ") :])[1:] for line in text.splitlines() if "fleettrio " in line]


def in_turn(*answers):
    """Answer with each of `answers`, and then with the last one forever."""
    rest = list(answers)
    return lambda _params: rest.pop(0) if rest[1:] else rest[0]


def read_until(descriptor, marker):
    output = b""
    while marker not in output:
        output += (chunk := os.read(descriptor, 10_000))
        assert chunk, output
    return output


@contextlib.contextmanager
def running(cli, *args, **options):
    with cli.start(*args, **options) as process:
        try:
            yield process
        finally:
            process.kill()


@pytest.fixture
def terminal():
    controller, device = pty.openpty()
    termios.tcsetwinsize(device, (12, 80))
    yield controller, device
    os.close(controller)
    os.close(device)


def test_peek_shows_every_part_and_the_commands_that_act_on_it(cli, daemon):
    report = peeked(task=task(), queued=1, queue=[task("then the lexer")], dialog=DIALOG, output="compiling")
    daemon.answers["peek"] = report
    text = cli("peek", "worker", "-n", "5").text
    for part in ("working", "lead@alpha", "fix the parser", "then the lexer", "make install", "compiling"):
        assert part in text
    decisions = [[name, AGENT, "--request", "r7"] for name in ("approve", "deny")]
    assert commands(text) == [["interrupt", AGENT, "--turn", "t3"], *decisions]
    assert cli("peek", "worker", "--json").decoded(Peeked) == report
    assert daemon.params_of("peek") == [Peek("worker", 5), Peek("worker")]
    assert not any(hello.background for hello in daemon.params_of("hello"))


@pytest.mark.parametrize("changes", [{"dialog": DialogView(request="", text="")}, {"dialog": DIALOG, "may": []}])
def test_a_dialog_that_cannot_be_decided_here_points_to_the_terminal(cli, daemon, changes):
    daemon.answers["peek"] = peeked(turn="", attach="tmux attach -t worker", **changes)
    text = cli("peek", "worker").text
    assert commands(text) == [["peek", "worker@beta", "--terminal"]]


def test_peek_keeps_hostile_text_inert(cli, daemon):
    dialog = DialogView(request="$(reboot); x", text=HOSTILE)
    fields = dict.fromkeys(("status", "paused", "output", "attach"), HOSTILE)
    daemon.answers["peek"] = peeked(task=task(HOSTILE), queued=1, queue=[task(HOSTILE)], dialog=dialog, **fields)
    text = cli("peek", "worker").text
    assert not set("\x1b\x07\u202e\r") & set(text)
    assert "\nnext: rm" not in text
    assert ["deny", AGENT, "--request", dialog.request] in commands(text)


@pytest.mark.parametrize(
    "args",
    [("peek", " "), ("peek", "w", "-n", "201"), ("interrupt", "w", "--turn", ""), ("approve", "w", "--request", "")],
)
def test_an_empty_id_or_a_bad_count_sends_nothing(cli, daemon, args):
    assert (cli(*args).code, daemon.calls) == (2, [])


def test_interrupt_names_the_turn(cli, daemon):
    daemon.answers["interrupt"] = result = Interrupted(AGENT, [MSG])
    assert MSG[-8:] in cli("interrupt", "worker").text
    assert cli("interrupt", "worker", "--turn", "t3", "--json").decoded(Interrupted) == result
    assert daemon.params_of("interrupt") == [Interrupt("worker"), Interrupt("worker", "t3")]


@pytest.mark.parametrize("method", ["approve", "deny"])
@pytest.mark.parametrize("reason", ["not-seen", "request-changed"])
def test_an_unseen_request_is_shown_but_not_decided_without_a_terminal(cli, daemon, method, reason):
    daemon.answers |= {method: CallError(3, reason, "refused", ""), "peek": peeked(dialog=DIALOG)}
    result = cli(method, "worker", stdin=b"y\n")
    assert (result.code, result.out, daemon.params_of(method)) == (3, b"", [Decide("worker")])
    assert DIALOG.text in result.err
    assert [method, AGENT, "--request", "r7"] in commands(result.err)
    assert daemon.params_of("hello")[-1].background


@pytest.mark.parametrize("dialog", [None, DialogView(request="", text="")])
def test_approve_fails_if_there_is_nothing_to_decide(cli, daemon, dialog):
    daemon.answers |= {"approve": CallError(3, "not-seen", "refused", ""), "peek": peeked(dialog=dialog)}
    result = cli("approve", "worker")
    assert (result.code, "--request" in result.err) == (3, False)


def test_a_named_request_that_has_changed_is_not_replaced(cli, daemon):
    daemon.answers["approve"] = CallError(3, "request-changed", "refused", "")
    assert (cli("approve", "worker", "--request", "r6").code, daemon.params_of("peek")) == (3, [])


@pytest.mark.parametrize(("answer", "code"), [(b"y\n", 0), (b"\n", 130)])
def test_a_terminal_confirms_exactly_the_request_shown(cli, daemon, terminal, answer, code):
    daemon.answers["approve"] = [CallError(3, "not-seen", "refused", ""), Decided(AGENT, "r7", True)]
    daemon.answers["peek"] = [peeked(dialog=DIALOG)]
    with running(cli, "approve", "worker", stdin=terminal[1], stderr=terminal[1]) as process:
        assert b"make install" in read_until(terminal[0], b"[y/N]")
        os.write(terminal[0], answer)
        assert process.wait(60) == code
    assert daemon.params_of("approve")[1:] == [Decide(AGENT, "r7")] * (not code)


@pytest.mark.parametrize("options", [(), ("--incomplete",)])
def test_a_terminal_confirms_a_cut_request_only_with_the_option(cli, daemon, terminal, options):
    daemon.answers["approve"] = [CallError(3, "not-seen", "refused", ""), Decided(AGENT, "r7", True)]
    daemon.answers["peek"] = [peeked(dialog=DialogView(request="r7", text="cut", incomplete=True))]
    os.write(terminal[0], b"y\n")
    with running(cli, "approve", "worker", *options, stdin=terminal[1], stderr=terminal[1]) as process:
        assert process.wait(60) == (0 if options else 3)
    assert daemon.params_of("approve")[1:] == [Decide(AGENT, "r7", incomplete=True)] * len(options)


def test_peek_on_a_terminal_says_that_it_is_displayed(cli, daemon, terminal):
    daemon.answers["peek"] = peeked()
    with running(cli, "peek", "worker", stdout=terminal[1]) as process:
        assert process.wait(60) == 0
    assert daemon.params_of("peek") == [Peek("worker", displayed=True)]


@pytest.mark.parametrize("args", [("peek",), ("peek", "-f"), ("interrupt",), ("deny",), ("cancel", "--interrupt")])
def test_an_older_daemon_asks_for_a_restart(cli, daemon, args):
    daemon.answers["status"] = status(build="0badc0de")
    daemon.answers[args[0]] = CallError(2, "bad-request" if "cancel" in args else "no-such-method", "refused", "")
    result = cli(*args, "worker")
    assert (result.code, "fleettrio restart" in " ".join(result.err.split())) == (2, True)


@pytest.mark.parametrize("args", [(), ("list",), ("status",)])
@pytest.mark.parametrize(("other", "expected"), [("idle", "slow@alpha"), ("blocked", "other@alpha")])
def test_overviews_point_to_peek_for_a_blocked_agent_or_else_the_longest_turn(cli, daemon, args, other, expected):
    agents = [agent("quick"), agent("slow", since=1), agent("other", status=other)]
    daemon.answers["list"] = listed = msgspec.structs.replace(fleet(), agents=agents)
    daemon.answers["status"] = status(fleet=listed)
    assert [found for found in commands(cli(*args).text) if found[0] == "peek"] == [["peek", expected]]


@pytest.mark.parametrize(("state", "offers"), [("injected", True), ("answered", False), ("failed", False)])
def test_a_late_cancel_offers_an_interrupt_only_if_it_can_help(cli, daemon, state, offers):
    daemon.answers["cancel"] = schema.Shown([view(state=state)], [])
    result = cli("cancel", MSG)
    assert (result.code, commands(result.err)) == (3, [["cancel", MSG[-8:], "--interrupt"]] * offers)


@pytest.mark.parametrize(("other", "code"), [("recalled", 0), ("waiting", 6), ("answered", 3)])
def test_cancel_with_interrupt_accounts_for_every_recipient(cli, daemon, other, code):
    views = [view(state="ended"), view(state=other, gid="gid-other", recipient="other@beta")]
    daemon.answers["cancel"] = schema.Shown(views, [], [AGENT])
    assert cli("cancel", MSG, "--interrupt").code == code
    assert daemon.params_of("cancel") == [schema.Cancel(MSG, interrupt=True)]


def test_follow_prints_one_object_per_change_and_outlasts_a_silent_host(cli, daemon):
    first, last = peeked(task=task()), peeked(status="idle", turn="")
    same = peeked(since=NOW + 3, task=task(since=NOW + 3))
    daemon.answers["peek"] = in_turn(SILENT, first, same, SILENT, last)
    with running(cli, "peek", "worker", "-f", "--json") as process:
        assert [msgspec.json.decode(process.stdout.readline(), type=Peeked) for _ in range(2)] == [first, last]
        process.send_signal(signal.SIGINT)
        assert (process.wait(60), process.stdout.read()) == (0, b"")
    assert daemon.params_of("hello")[-1].background
    assert daemon.params_of("peek")[-1].agent == AGENT


def test_follow_prints_each_line_once_across_a_restart_and_ends_with_its_pipe(cli, daemon, home):
    daemon.answers["peek"] = peeked(task=task(), output="step 1\nstep 2")
    restarted = FakeDaemon(home)
    restarted.answers["peek"] = peeked(task=task(), output="step 2\nstep 3")
    with running(cli, "peek", "worker", "-f") as process:
        read_until(process.stdout.fileno(), b"step 2\n")
        daemon.stop()
        assert process.stderr.readline()
        restarted.start()
        try:
            assert read_until(process.stdout.fileno(), b"step 3\n").decode() == "│ step 3\n"
            process.stdout.close()
            assert process.wait(60) == 3
        finally:
            restarted.stop()
        assert b"Traceback" not in process.stderr.read()
    assert restarted.params_of("hello")[-1].background


def test_follow_fits_the_terminal_and_ends_when_the_agent_is_gone(cli, daemon, terminal):
    output = "\n".join(f"step {number}." for number in range(40))
    daemon.answers["peek"] = [peeked(output=output, dialog=DIALOG), CallError(3, "recipient-gone", "gone", "")]
    env = os.environ | {"TERM": "xterm", "LINES": "", "COLUMNS": ""}  # these would override the terminal's size
    with running(cli, "peek", "worker", "-f", stdout=terminal[1], env=env) as process:
        screen = read_until(terminal[0], b"fleettrio deny")
        assert process.wait(60) == 3
    assert (b"step 39." in screen, b"step 30." in screen, screen.startswith(b"\x1b")) == (True, False, True)


def test_follow_prints_a_request_that_is_taller_than_the_terminal_whole_and_once(cli, daemon, terminal):
    lines = [f"step {number}." for number in range(40)]
    report = peeked(dialog=DialogView(request="r7", text="\n".join(lines)))
    daemon.answers["peek"] = [report, report, peeked(status="finished"), CallError(3, "recipient-gone", "gone", "")]
    env = os.environ | {"TERM": "xterm", "LINES": "", "COLUMNS": ""}
    with running(cli, "peek", "worker", "-f", stdout=terminal[1], env=env):
        screen = read_until(terminal[0], b"finished").decode()
    assert [screen.count(line) for line in lines] == [1] * len(lines)


def test_follow_needs_a_daemon_at_the_start(cli):
    assert cli("peek", "worker", "-f").code == 7
