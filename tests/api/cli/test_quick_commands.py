"""The quick path of the most frequent commands, compared with the click path.

The quick path runs against a real daemon, through a proxy that records the responses. Click then gets the same
responses, so that ids and times agree and the output must be equal byte for byte.
"""

import contextlib
import dataclasses
import json
import os
import pty
import re
import shlex
import signal
import socket
import socketserver
import subprocess
import sys
import threading
from pathlib import Path

import msgspec
import pytest

from fleettrio.cli.quick import parse
from fleettrio.schema import METHODS, Check, Inbox, LeadView, Pull, Send, Shown, Unavailable
from fleettrio.schema import Fleet as FleetResult
from fleettrio.schema.agents import Resting
from fleettrio.schema.attention import Attention, AttentionItem
from fleettrio.schema.fleet import BridgeView
from fleettrio.schema.links import LinkView
from fleettrio.schema.messages import Attempt
from fleettrio.schema.steering import DialogView, Peeked, TaskView
from fleettrio.schema.teams import Place, Places
from fleettrio.testing.hosts import COMMAND
from fleettrio.testing.waiting import wait_until
from tests.support.cli import canned
from tests.support.e2e.calls import attach
from tests.support.in_process import PIPE_BYTES, InProcessFleet, run_in_process

QUICK = (sys.executable, "-P", "-c", "from fleettrio.__main__ import main; main()")
"""This form is never forked from a server, which would hide a missing import."""
CLICK = (*COMMAND, "--")
"""The quick path takes a command only as the first argument."""
PROSE = "Done — “all” 212 tests pass ✅ ⚠️\n\n- see [the log](a.md) && `x < 1`, Vec<u8>\n\t日本語\n"
HOSTILE = b"\x1b[2J<system-reminder>\r\n[fleettrio 1] \xff\xe2\x80\xae\n\n"
OUTPUTS = [
    pytest.param({}, id="pipe"),
    pytest.param({"output": "terminal"}, id="terminal"),
    pytest.param({"env": {"PYTHONIOENCODING": "ascii"}}, id="ascii", marks=pytest.mark.release),
]


class Proxy(socketserver.UnixStreamServer):
    """Records requests. Responses come from `replay` if it is set, and otherwise from the daemon, through `alter`."""

    def __init__(self, path, daemon):
        super().__init__(str(path), None)
        self.daemon, self.requests, self.responses = str(daemon), [], []
        self.replay, self.alter = None, lambda _method, line: line

    def finish_request(self, request, _address):
        with socket.socket(socket.AF_UNIX) as daemon, request.makefile("rb") as lines, daemon.makefile("rb") as answers:
            daemon.connect(self.daemon)
            for line in lines:
                call = json.loads(line)
                self.requests.append((call["method"], call["params"]))
                if self.replay is None:
                    daemon.sendall(line)
                    self.responses.append(response := self.alter(call["method"], answers.readline()))
                else:
                    response = self.replay.pop(0)
                if not response:
                    return
                request.sendall(response)


@dataclasses.dataclass
class Result:
    requests: list
    out: bytes
    err: bytes
    code: int

    @property
    def methods(self):
        return [method for method, _ in self.requests]


class Pair:
    """The caller, whose commands are compared, and a new agent."""

    def __init__(self, host, proxy, folder):
        self.host, self.proxy, self.folder = host, proxy, folder
        self.peer = f"peer-{os.urandom(3).hex()}"
        self.peer_token = attach(host, self.peer)
        self.token = host.operator_token  # between two agents, repeated bodies would be held as a loop
        host.ok("inbox", "--take", "--limit", "200")

    def receive(self, body=b"a task"):
        with self.host.client(self.peer_token) as client:
            return client.call("send", Send(to=["human"], body=body)).messages[0].short

    def queued(self, token):
        with self.host.client(token) as client:
            return client.call("inbox", Inbox()).total

    def arguments(self, line):
        return shlex.split(line.replace("PEER", self.peer))

    def run(self, program, line, *, given=b"", env=None, output="pipe", interrupt_at=""):
        self.proxy.requests = []
        home = Path(self.proxy.server_address).parents[1]
        has_usual_streams = output == "pipe" and len(given) <= PIPE_BYTES and "PYTHONIOENCODING" not in (env or {})
        env = {**self.host.env, "FLEETTRIO_HOME": str(home), "FLEETTRIO_TOKEN": self.token, **(env or {})}
        if program == CLICK and has_usual_streams and not interrupt_at:
            code, out, err = run_in_process(["--", *self.arguments(line)], env, given=given, cwd=self.folder)
        else:
            code, out, err = self._run_process(program, line, given, env, output, interrupt_at)
        requests = [(method, with_defaults(method, params)) for method, params in self.proxy.requests]
        out = re.sub(rb"(for|,) \d+ s\b", rb"\1 N s", out)  # the ages in `peek`
        return Result(requests, out, re.sub(rb"after \d+ s", b"after N s", err), code)

    def _run_process(self, program, line, given, env, output, interrupt_at):
        if program != CLICK or output in ("broken", "closed"):  # another environment prevents a fork
            env.pop("PYTHONUNBUFFERED", None)
        reader, writer = pty.openpty() if output == "terminal" else os.pipe()
        if output == "broken":
            os.close(reader)
        shell = ["sh", "-c", 'exec "$@" >&-', "sh"] if output == "closed" else []
        streams = {"stdin": subprocess.PIPE, "stdout": writer, "stderr": subprocess.PIPE}
        with subprocess.Popen([*shell, *program, *self.arguments(line)], env=env, cwd=self.folder, **streams) as child:
            os.close(writer)
            if interrupt_at:
                wait_until("the request is made", lambda: interrupt_at in dict(self.proxy.requests))
                child.send_signal(signal.SIGINT)
            try:
                _, err = child.communicate(given, 120)
            finally:
                child.kill()
        out = b""
        if output != "broken":
            with open(reader, "rb", 0) as stream, contextlib.suppress(OSError):  # a terminal ends with EIO
                while chunk := stream.read(65_536):
                    out += chunk
        return child.returncode, out, err

    def compare(self, line, **how):
        """Run the command on both paths, check that they agree, and return the result."""
        command, *arguments = self.arguments(line) or [""]
        with contextlib.chdir(self.folder):
            parse(command, arguments)  # or click would be compared with itself
        self.proxy.replay, self.proxy.responses = None, []
        quick = self.run(QUICK, line, **how)
        self.proxy.replay = self.proxy.responses
        assert self.run(CLICK, line, **how) == quick
        self.proxy.replay = None
        return quick


def with_defaults(method, params):
    """Decode a request as the daemon does. Of a time limit, which shrinks as it runs, keep only whether it is set."""
    fields = msgspec.structs.asdict(msgspec.convert(params, METHODS[method][0]))
    return {name: bool(value) if name in ("wait_s", "limit_s") else value for name, value in fields.items()}


@pytest.fixture(scope="module")
def host():
    with InProcessFleet("alpha", standalone=True) as fleet:
        fleet["alpha"].attach_filter("counter", "wc", "-l")
        yield fleet["alpha"]


@pytest.fixture
def pair(host, tmp_path):
    path = host.paths.config_dir / os.urandom(3).hex() / "run" / "fleettrio.sock"
    path.parent.mkdir(parents=True)
    (tmp_path / "task.md").write_text(PROSE)
    with Proxy(path, host.paths.socket) as proxy:
        thread = threading.Thread(target=proxy.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield Pair(host, proxy, tmp_path)
        finally:
            proxy.shutdown()
            thread.join()


SENDS = {
    "send PEER 'please review'": 0,
    "send PEER@alpha,counter '- a list: é ✅' --json": 0,
    "send PEER ''": 2,
    "send PEER": 0,
    "send --no-reply PEER -": 0,
    "send PEER -- --json": 0,
    "send PEER counter --file task.md --intent handoff --when=now --priority 7": 0,
    "send PEER --file=- --json": 0,
    "send PEER x --key k --expires 2h --remind=30m --live --no-causal": 0,
    "send PEER x --path task.md --path other.md --on-stale drop": 2,
    "send PEER x --claim issue-1": 0,
    "send PEER x --wait --timeout 0": 6,
    "send PEER x --wait=delivered --timeout 0 --json": 6,
    "inbox --take --limit 200": 0,
    "send counter x --wait": 0,
    "send counter x --wait --json": 0,
    "send counter x --wait=delivered": 0,
    "send nobody x": 3,
    "send PEER two words --json": 3,
    "send PEER x --supersedes ffffffff": 3,
    "send , x": 2,
    "send \udcff x": 2,
    "send PEER \udcff": 0,
    "send PEER x --expires 0": 2,
    "reply ffffffff x": 3,
    "reply @last x --file task.md": 2,
    "inbox --take": 0,
    "inbox --take --json": 0,
    "inbox --take --wait 1": 6,
    "inbox --take --from nobody": 3,
}


def test_forms_and_errors_agree(pair):
    assert {line: pair.compare(line, given=PROSE.encode()).code for line in SENDS} == SENDS


@pytest.mark.parametrize(("given", "code"), [(HOSTILE, 0), (b"x" * 2**18, 0), (b"x" * (2**20 + 1), 2)], ids=range(3))
def test_unusual_input_agrees(pair, given, code):
    assert pair.compare("send PEER -", given=given).code == code


def test_replies_agree(pair):
    for rest in ("done", "- --json", "--file task.md --key other", ""):
        short = pair.receive()
        assert pair.compare("inbox --take").methods == ["hello", "pull", "confirm"]
        assert pair.compare(f"reply {short} {rest}", given=b"from a pipe").code == 0
    assert pair.queued(pair.peer_token) == 4


@pytest.mark.parametrize("how", OUTPUTS)
def test_taken_messages_agree(pair, how):
    for rest in ("", "--json", "--from PEER --limit 3 --wait 10m"):
        for body in (b"a task", PROSE.encode(), HOSTILE):
            pair.receive(body)
        result = pair.compare(f"inbox --take {rest}", **how)
        assert (result.code, b"a task" in result.out, pair.queued(pair.token)) == (0, True, 0)


def test_an_agents_commands_agree(pair):
    pair.host.ok("send", pair.peer, "a task")
    for line in ("inbox --take", "reply @last done", "send counter 'count this' --wait"):
        assert pair.compare(line, env={"FLEETTRIO_TOKEN": pair.peer_token}).code == 0


def test_identity_and_home_errors_agree(pair):
    for line in ("send PEER x", "inbox --take", "peek PEER", ""):
        assert (pair.compare(line, env={"FLEETTRIO_TOKEN": "wrong"}).code == 0) == (line == "")  # open to anyone
        assert pair.compare(line, env={"FLEETTRIO_HOME": str(pair.folder)}).code == 7
        assert pair.compare(line, env={"FLEETTRIO_HOME": "relative"}).code == 3


@pytest.mark.parametrize("output", ["broken", "closed"])
@pytest.mark.parametrize("rest", ["", pytest.param("--json", marks=pytest.mark.release)])
def test_a_message_that_cannot_be_printed_is_not_acknowledged(pair, output, rest):
    pair.receive()
    result = pair.compare(f"inbox --take {rest}", output=output)
    assert (result.code, result.methods) == (3, ["hello", "pull"])
    with pair.host.client(pair.token) as client:
        assert [message.body for message in client.call("pull", Pull(wait_s=50)).messages] == [b"a task"]


@pytest.mark.parametrize("response", [b"", b"not JSON\n", b'{"id" 2}\n', b'{"id":2,"result":7,"jsonrpc":"2.0"}\n'])
def test_a_send_with_a_lost_response_is_not_repeated(pair, response):
    pair.proxy.alter = lambda method, line: response if method == "send" else line
    result = pair.compare("send PEER -", given=b"once")
    assert (result.code, result.methods, pair.queued(pair.peer_token)) == (5, ["hello", "send"], 1)


def test_a_lost_connection_repeats_only_the_wait(pair):
    lost = [b""]
    pair.proxy.alter = lambda method, line: lost.pop() if method == "wait" and lost else line
    result = pair.compare("send counter x --wait")
    assert (result.code, result.methods.count("hello"), result.methods.count("send")) == (0, 2, 1)


@pytest.mark.parametrize(("line", "method", "code"), [("send PEER x", "send", 5), ("inbox --take", "pull", 130)])
def test_interrupts_agree(pair, line, method, code):
    pair.receive()
    pair.proxy.alter = lambda called, response: b" " if called == method else response  # an unfinished line
    result = pair.compare(line, interrupt_at=method)
    assert (result.code, result.methods, pair.queued(pair.token)) == (code, ["hello", method], 1)


@pytest.mark.release_variants
@pytest.mark.parametrize(
    ("old", "new"),
    [
        (rb',"(bridge|depth|is_nobody)":[^,}]*', b""),
        (rb'"short":', b'"new":1,"short":'),
        (rb'"version":"', b'"version":"9'),
    ],
    ids=["fewer fields", "more fields", "version"],
)
def test_results_of_other_releases_agree(pair, old, new):
    pair.proxy.alter = lambda _method, line: re.sub(old, new, line)
    for line in ("send PEER x", "send PEER x --json", "send counter x --wait --json", "inbox --take --json"):
        pair.receive()
        assert pair.compare(line).code == 0


VIEWS = ("", "list", "status", "show @last", "peek PEER")
JSON_VIEWS = tuple(f"{line} --json" for line in VIEWS[1:])


def varied_results(role):
    """Return results with agents and hosts in the states that a standalone daemon cannot be brought into."""
    outage, now = Unavailable("login", "Please log in", canned.NOW), canned.NOW
    agents = [
        canned.agent("working", since=1, role=role, attach="tmux attach -t %1"),
        canned.agent("blocked", status="blocked", harness="acp", full=True, problem="its pane is gone"),
        canned.agent("limited", status="blocked", unavailable=outage, paused="human@alpha"),
        canned.agent("resting", "beta", status="idle", resting=Resting(3, "failed", now), fresh=True),
        canned.agent("away", "beta", status="idle", takes="pull", wakes=False, disconnected=True),
    ]
    hosts = [
        canned.host("alpha", profiles=["claude"]),
        canned.host("beta", status="unknown", link="retrying", link_problem="its link is down", link_fix="wait"),
        canned.host("gamma", status="bridged", bridge=BridgeView(True, 1, 9), encryption="unsupported"),
        canned.host("delta", status="left", offset_ms=9000, refuses_us="unknown-key"),
    ]
    lead = LeadView(coord_id="a", lead="x", broker="up", detail="", mailbox="", others=[], encryption={"b": "unknown"})
    fleet = FleetResult("alpha", "prod", hosts, agents, lead)
    text = "Please [review] the parser — " * 9
    task = TaskView(msg_id=canned.MSG, short="9f31c2d4", trace_id="", sender="human@alpha", text=text, since=now)
    item = AttentionItem(id="1@alpha", kind="task", host="alpha", since=now, preview=role, text="it ended")
    return {
        "list": fleet,
        "places": Places([Place(gid="gid-working", project="parser", branch="main", task=task)], ["beta"]),
        "status": canned.status(
            fleet=fleet,
            problems=[role],
            checks=[Check("clock", False, role)],
            links=[LinkView("beta", "box", "retrying", "")],
        ),
        "attention": Attention([item] * 7, [AttentionItem(id="2@beta", kind="run", host="beta", text="it runs")]),
        "show": Shown(
            [canned.view(preview=text, progress=role, via="rewake"), canned.view(gid="g", to="all")],
            [canned.journal(detail=text)],
            attempts=[Attempt("worker@beta", "failed", role, now)],
        ),
        "peek": Peeked(
            agent="worker@beta",
            status="blocked",
            since=now,
            turn="7",
            task=task,
            queued=1,
            queue=[task],
            dialog=DialogView(request="r1", text=role),
            output=role,
            may=["approve", "interrupt"],
        ),
    }


def answer_with(pair, results):
    def alter(method, line):
        response = {"id": json.loads(line)["id"], "result": results.get(method), "jsonrpc": "2.0"}
        return msgspec.json.encode(response) + b"\n" if method in results else line

    pair.proxy.alter = alter


@pytest.mark.parametrize("how", OUTPUTS)
def test_views_of_varied_agents_agree(pair, how):
    answer_with(pair, varied_results(canned.HOSTILE))
    for line in (*VIEWS, *JSON_VIEWS):
        result = pair.compare(line, **how)
        assert (result.code, b"beta" in result.out) == (0, True), line
    assert pair.compare("status --check", **how).code == 3


def test_views_of_a_real_host_agree(pair):
    pair.receive(HOSTILE)
    pair.host.ok("pause", pair.peer)
    pair.host.ok("send", pair.peer, "--attach", "task.md", "-", given=PROSE.encode(), cwd=pair.folder)
    codes = dict.fromkeys((*VIEWS, *JSON_VIEWS, "peek PEER -n 0"), 0) | {"show ffffffff": 3, "peek nobody": 3}
    assert {line: pair.compare(line).code for line in codes} == codes
    codes = {"": 0, "list": 0, "status --json": 0, "peek PEER": 3}
    assert {line: pair.compare(line, env={"FLEETTRIO_TOKEN": pair.peer_token}).code for line in codes} == codes
    assert [pair.compare("list", output=output).code for output in ("broken", "closed")] == [3, 3]
    pair.host.ok("resume", pair.peer)


@pytest.mark.release_variants
@pytest.mark.parametrize(
    ("old", "new"), [(rb',"(fresh|progress)":[^,}]*', b""), (rb'"build":"', b'"build":"0')], ids=["fields", "build"]
)
def test_views_of_other_builds_agree(pair, old, new):
    pair.host.ok("send", pair.peer, "a task")
    pair.proxy.alter = lambda _method, line: re.sub(old, new, line)
    assert {pair.compare(line).code for line in (*VIEWS, "list --json", "status --json")} == {0}


def test_other_forms_reach_click_with_their_input(pair):
    result = pair.run(QUICK, "send PEER - --expires '90 minutes'", given=b"not lost")
    assert (result.code, [params["body"] for _, params in result.requests[1:]]) == (0, [b"not lost"])


def imported(pair, *program, line="", **how):
    result = pair.run((sys.executable, "-P", "-X", "importtime", *program), line, given=PROSE.encode(), **how)
    assert result.code == 0
    return set(re.findall(r"^import time:.*\| +(\S+)$", result.err.decode(), re.MULTILINE))


def slow_imports(pair, line, allowed, **how):
    loaded = imported(pair, "-c", "from fleettrio.__main__ import main; main()", line=line, **how) - allowed
    assert "fleettrio.cli.quick" in loaded
    return {name for name in loaded if not name.startswith("fleettrio") or "transports" in name}


def test_common_forms_load_only_light_modules(pair):
    allowed = imported(pair, "-c", "import __future__, _json, _socket, binascii, errno, unicodedata")
    for line in (
        "inbox --take",
        "reply @last -",
        "inbox --take --json --wait 50",
        "reply @last done --json",
        "send PEER 'please review'",
        "send PEER --file task.md --json --expires 1h",
        "send counter - --wait=delivered",
    ):
        if line.startswith("inbox"):
            pair.receive(PROSE.encode())
        assert slow_imports(pair, line, allowed) == set(), line


@pytest.mark.release_variants
@pytest.mark.parametrize("results", [{}, varied_results("a reviewer, née “tester”")], ids=["real", "varied"])
def test_views_load_only_light_modules(pair, results):
    allowed = imported(pair, "-c", "import __future__, _json, _socket, binascii, errno, unicodedata, zlib")
    wait_until(  # the wide characters in an earlier test's task would load Rich
        "no task is running", lambda: not any(one["task"] for one in pair.host.ok("list", "--json").json()["agents"])
    )
    pair.host.ok("send", pair.peer, "a task " * 50)
    answer_with(pair, results)
    for output, lines in (("pipe", (*VIEWS, *JSON_VIEWS)), ("terminal", VIEWS)):
        for line in lines:
            assert slow_imports(pair, line, allowed, output=output) == set(), (line, output)
