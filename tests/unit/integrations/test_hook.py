"""The hook program starts quickly, times out quickly and never obstructs the harness."""

import base64
import contextlib
import json
import os
import shutil
import socket
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest

from fleettrio.integrations import hook_script
from fleettrio.integrations.hook import INPUT_LIMIT
from fleettrio.schema import Hook
from fleettrio.testing.hosts import clean_environment
from fleettrio.testing.waiting import wait_until

SCRIPT = Path(hook_script.__file__)
SURROGATES = b'{"hook_event_name":"UserPromptSubmit","prompt":"\\ud800 lone","session_id":"s"}'


@pytest.fixture
def home() -> Iterator[Path]:
    # Keep the path short: the socket's path must fit in 100 bytes.
    folder = Path(tempfile.mkdtemp(prefix="ft-"))
    (folder / "run").mkdir()
    yield folder
    shutil.rmtree(folder)


class Daemon:
    """A fake daemon that sends the given responses, if any, after `late_s` seconds."""

    def __init__(self, home: Path, *answers: bytes, closes: bool = False, late_s: float = 0.0) -> None:
        self.received: list[bytes] = []
        self._answers, self._closes, self._late_s = answers, closes, late_s
        self._listener = socket.socket(socket.AF_UNIX)
        self._listener.bind(str(home / "run" / "fleettrio.sock"))
        self._listener.listen()
        self._clients: list[socket.socket] = []
        self._listener.settimeout(0.05)
        self._closed = threading.Event()
        self._thread = threading.Thread(target=self._serve, daemon=True)
        self._thread.start()

    def _serve(self) -> None:
        while not self._closed.is_set():
            try:
                client, _ = self._listener.accept()
            except TimeoutError:
                continue
            self._clients.append(client)
            if self._closes:
                client.close()
                continue
            if not self._answers:
                continue
            with contextlib.suppress(OSError):  # the hook has already exited
                self._answer(client)

    def _answer(self, client: socket.socket) -> None:
        data = b""
        while data.count(b"\n") < 2 and (chunk := client.recv(65_536)):
            data += chunk
        self.received += data.splitlines()
        self._closed.wait(self._late_s)
        for answer in self._answers:
            client.sendall(answer + b"\n")

    def close(self) -> None:
        """End the thread first, or it could accept from another test's socket that reuses the descriptor."""
        self._closed.set()
        self._thread.join()
        for sock in (self._listener, *self._clients):
            sock.close()


def run(home: Path, *arguments: str, given: bytes = b"{}", **env: str) -> tuple[int, bytes, bytes, float]:
    """Run the hook and return its exit code, stdout, stderr and duration. The default timeout is generous."""
    began = time.monotonic()
    done = subprocess.run(
        [sys.executable, "-I", "-S", SCRIPT, *arguments],
        input=given,
        env={**clean_environment(), "FLEETTRIO_HOME": str(home), "FLEETTRIO_HOOK_ALIVE_S": "20", **env},
        capture_output=True,
        timeout=90,
        check=False,
    )
    return done.returncode, done.stdout, done.stderr, time.monotonic() - began


def answer(stdout: bytes = b"", stderr: bytes = b"", code: int = 0) -> bytes:
    result = {"stdout": base64.b64encode(stdout).decode(), "stderr": base64.b64encode(stderr).decode(), "code": code}
    return json.dumps({"id": 2, "result": result, "jsonrpc": "2.0"}, separators=(",", ":")).encode()


HELLO = b'{"id":1,"result":{"host":"alpha"},"jsonrpc":"2.0"}'


def test_hook_imports_only_builtin_modules() -> None:
    def modules(code: str) -> set[str]:
        code = f"import sys; sys.path.append({str(SCRIPT.parents[2])!r}); {code}; print(*sys.modules)"
        return set(subprocess.check_output([sys.executable, "-I", "-S", "-c", code], text=True).split())

    more = modules("import fleettrio.clients.hook") - modules("pass")
    assert more <= {
        "_socket",
        "binascii",
        "errno",
        "fleettrio",
        "fleettrio.clients",
        "fleettrio.clients.hook",
        "fleettrio.integrations",
        "fleettrio.integrations.hook",
        "fleettrio._util",
        "fleettrio._util.locations",
    }


@pytest.mark.parametrize(
    "given", [b"{}", b"", b"not json", SURROGATES, b"[1]", b"x" * 200_000, b"x" * 3_000_000], ids=len
)
def test_hook_exits_silently_without_a_daemon(home: Path, given: bytes) -> None:
    assert run(home, "claude", given=given)[:3] == (0, b"", b"")


@pytest.mark.parametrize("size", [2, 900_000])
def test_hook_exits_silently_when_the_daemon_does_not_respond(home, size):
    with contextlib.closing(Daemon(home)):
        assert run(home, "claude", given=b"{}".ljust(size), FLEETTRIO_HOOK_ALIVE_S="")[:3] == (0, b"", b"")


@pytest.mark.release
@pytest.mark.timing
@pytest.mark.parametrize("size", [2, 900_000])
def test_hook_times_out_quickly_on_an_unresponsive_daemon(home, size):
    with contextlib.closing(Daemon(home)):
        delays = [
            run(home, "claude", given=b"{}".ljust(size), FLEETTRIO_HOOK_ALIVE_S="")[3] - run(home)[3] for _ in range(7)
        ]
    assert statistics.median(delays) < 0.3


@pytest.mark.parametrize(("alive_s", "printed"), [("20", b"here I am"), ("", b""), ("much", b"")])
def test_greeting_timeout_can_be_overridden(home: Path, alive_s: str, printed: bytes) -> None:
    daemon = Daemon(home, HELLO, answer(b"here I am"), late_s=1.0)
    assert run(home, "claude", FLEETTRIO_HOOK_ALIVE_S=alive_s)[:2] == (0, printed)
    daemon.close()


@pytest.mark.parametrize(
    "answers",
    [
        (b"", b""),
        (b"?", b"?"),
        (HELLO, b'{"id":2,"error":{"code":-32000,"message":"too busy"}}'),
        (HELLO, b'{"id":2,"result":{"stdout":"!!","stderr":"","code":0}}'),
        (HELLO, b'{"id":2,"result":{"stdout":"","stderr":"","code":7}}'),
        (HELLO, b'{"id":2,"result":{}}'),
    ],
)
def test_invalid_response_is_ignored(home: Path, answers: tuple[bytes, ...]) -> None:
    daemon = Daemon(home, *answers)
    assert run(home, "claude")[:3] == (0, b"", b"")
    daemon.close()


def test_hook_exits_silently_when_the_daemon_hangs_up(home: Path) -> None:
    daemon = Daemon(home, closes=True)
    assert run(home, "claude")[:3] == (0, b"", b"")
    daemon.close()


def test_hook_forwards_its_input_and_prints_the_response(home: Path) -> None:
    daemon = Daemon(home, HELLO, answer("grüße\n".encode(), b"why", 2))
    more = {"TMUX_PANE": "%3", "CLAUDE_PID": "77", "FLEETTRIO_TOKEN": "ab12", "OTHER": "secret"}
    code, out, err, _ = run(home, "claude", given=SURROGATES, **more)
    daemon.close()

    assert (code, out, err) == (2, "grüße\n".encode(), b"why")
    hello, event = map(json.loads, daemon.received)
    assert (hello["method"], hello["params"]) == ("hello", {"token": "ab12"})
    assert (event["method"], event["params"]["harness"]) == ("hook", "claude")
    assert base64.b64decode(event["params"]["input"]) == SURROGATES
    *passed, stamp = base64.b64decode(event["params"]["env"]).split(b"\0")
    assert passed == [b"TMUX_PANE=%3", b"CLAUDE_PID=77"]
    assert stamp.removeprefix(b"STAMP=").isdigit()


@pytest.mark.parametrize("size", [1_600_000, 6_000_000])
def test_oversized_input_loses_only_its_largest_fields(home: Path, size: int) -> None:
    daemon = Daemon(home, HELLO, answer(b"go on"))
    small = {"hook_event_name": "PostToolUse", "session_id": "s", "cwd": "/räume", "tool_input": {"a": [1, "}"]}}
    large = {"tool_response": {"stdout": 'he said "\n' * (size // 10)}, **small, "agent_id": None}
    indented = json.dumps(large, ensure_ascii=False, indent=1).encode()
    assert run(home, "claude", given=indented)[:2] == (0, b"go on")
    daemon.close()

    event = json.loads(base64.b64decode(json.loads(daemon.received[1])["params"]["input"]))
    assert event == {**small, "agent_id": None}


def test_daemon_accepts_the_largest_input_that_is_forwarded(home):
    daemon = Daemon(home, HELLO, answer(b""))
    run(home, "claude", given=b"x" * INPUT_LIMIT)
    daemon.close()

    assert len(msgspec.convert(json.loads(daemon.received[1])["params"], Hook).input) == INPUT_LIMIT


@pytest.mark.parametrize("name", ["last_assistant_message", "output", "words"])
@pytest.mark.parametrize(
    ("output", "is_whole"), [("é" * 524_288, True), ("x" * 2_000_000, False), ("\n" * 1_000_000, False)], ids=range(3)
)
def test_oversized_input_keeps_the_final_output_or_marks_its_cut(home, name, output, is_whole):
    daemon = Daemon(home, HELLO, answer(b""))
    run(home, "claude", given=json.dumps({name: output, "session_id": "s"}).encode())
    daemon.close()

    event = json.loads(base64.b64decode(json.loads(daemon.received[1])["params"]["input"]))
    kept, mark, _ = event[name].partition("\n\n[incomplete: ")
    assert (kept == output, not mark, output.startswith(kept)) == (is_whole, is_whole, True)
    assert (event["session_id"], len(kept) > 500_000, len(daemon.received[1]) < 2 << 20) == ("s", True, True)


@pytest.mark.parametrize("given", [b"{" * 2_000_000, b'{"a":' * 400_000, b"[" * 2_000_000, b"x" * 20_000_000])
def test_oversized_invalid_input_is_not_forwarded(home: Path, given: bytes) -> None:
    daemon = Daemon(home, HELLO, answer(b"never"))
    assert run(home, "claude", given=given)[:3] == (0, b"", b"")
    daemon.close()
    assert not daemon.received


def test_malformed_token_is_not_forwarded(home: Path) -> None:
    daemon = Daemon(home, HELLO, answer())
    run(home, "claude", FLEETTRIO_TOKEN='"},{"')
    daemon.close()
    assert json.loads(daemon.received[0])["params"] == {"token": ""}


def test_waiting_hook_reconnects_to_a_restarted_daemon(home: Path) -> None:
    process = subprocess.Popen(
        [sys.executable, "-P", "-m", "fleettrio.clients.hook", "wait", "claude"],
        env={**clean_environment(), "FLEETTRIO_HOME": str(home)},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
    )
    first = Daemon(home, HELLO)
    wait_until("the hook connects", lambda: len(first.received) > 1)
    first.close()
    (home / "run" / "fleettrio.sock").unlink()
    second = Daemon(home, HELLO, answer(stderr=b"rise", code=2))
    out, err = process.communicate(timeout=90)
    second.close()

    assert json.loads(first.received[1])["method"] == "hook.wait"
    assert (process.returncode, out, err) == (2, b"", b"rise")


def test_waiting_hook_exits_with_its_parent(home: Path) -> None:
    daemon = Daemon(home, HELLO)
    program = f"{sys.executable} -P -m fleettrio.clients.hook wait claude"
    parent = subprocess.Popen(
        ["/bin/sh", "-c", f"{program} </dev/null & echo $!; read _"],
        env={**clean_environment(), "FLEETTRIO_HOME": str(home)},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    )
    assert parent.stdout is not None
    pid = int(parent.stdout.readline())
    wait_until("the hook connects", lambda: daemon.received)
    parent.kill()
    parent.communicate()
    wait_until("the hook exits", lambda: not _is_running(pid))
    daemon.close()


def test_waiting_hook_behind_a_shell_exits_when_stderr_is_closed(home: Path) -> None:
    daemon = Daemon(home, HELLO)
    program = f"{sys.executable} -P -m fleettrio.clients.hook wait claude"
    shell = subprocess.Popen(
        ["/bin/sh", "-c", f"{program} & echo $!; wait"],
        env={**clean_environment(), "FLEETTRIO_HOME": str(home)},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
    )
    assert shell.stdout is not None
    assert shell.stderr is not None
    pid = int(shell.stdout.readline())
    wait_until("the hook connects", lambda: daemon.received)
    assert _is_running(pid)
    shell.stderr.close()  # as if the harness that started the shell had died
    shell.stdout.close()
    wait_until("the hook exits", lambda: not _is_running(pid))
    assert shell.wait(90) == 0
    daemon.close()


def _is_running(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    return True


def test_invalid_arguments_print_usage_and_exit_zero(home: Path) -> None:
    code, out, err, _ = run(home, "claude", "codex")
    assert (code, out) == (0, b"")
    assert err.startswith(b"usage: fleettrio-hook")


@pytest.mark.parametrize(
    "env",
    [
        {},
        {"FLEETTRIO_TOKEN": "ab12", "CLAUDE_CODE_SESSION_ATTENDED": "0"},
        {"FLEETTRIO_TOKEN": "ab12", "CLAUDE_CODE_SESSION_ATTENDED": "", "CLAUDE_CODE_ENTRYPOINT": "sdk-cli"},
    ],
)
def test_waiting_hook_of_an_unattached_or_headless_session_does_not_wait_for_a_daemon(home, env):
    assert run(home, "wait", "claude", **env)[:3] == (0, b"", b"")


class DecidingDaemon(Daemon):
    """Tells the hook to wait, and answers its second call with `decision`, or hangs up if that is empty."""

    def __init__(self, home: Path, decision: bytes) -> None:
        self._decision = decision
        super().__init__(home, HELLO, answer().replace(b'"code":0', b'"code":0,"wait_s":60'))

    def _answer(self, client: socket.socket) -> None:
        super()._answer(client)
        self._answers = (HELLO, self._decision) if self._decision else (HELLO,)
        client.close()


@pytest.mark.parametrize(
    ("decision", "printed"), [(answer(b"allow"), b"allow"), (b"", b""), (b'{"id":2,"error":{"code":-32603}}', b"")]
)
def test_hook_prints_only_a_decision_that_the_daemon_sent(home: Path, decision: bytes, printed: bytes) -> None:
    with contextlib.closing(DecidingDaemon(home, decision)) as daemon:
        assert run(home, "claude", FLEETTRIO_HOOK_DECIDES="1")[:2] == (0, printed)
    report, wait = (json.loads(line) for line in daemon.received[1::2])
    assert (report["method"], wait["method"]) == ("hook", "hook.decision")
    assert report["params"] == wait["params"]
    assert b"DECIDES=1" in base64.b64decode(report["params"]["env"])


def test_hook_that_may_decide_exits_without_a_daemon_or_with_an_older_one(home: Path) -> None:
    assert run(home, "claude", FLEETTRIO_HOOK_DECIDES="1")[:3] == (0, b"", b"")
    with contextlib.closing(Daemon(home, HELLO, answer())) as daemon:
        assert run(home, "claude", FLEETTRIO_HOOK_DECIDES="1")[:3] == (0, b"", b"")
    assert len(daemon.received) == 2
