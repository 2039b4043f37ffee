"""Operator notifications by command, bell and webhook, and the handling of their failures."""

import contextlib
import json
import os
import pty
import shlex
import threading
from collections.abc import AsyncIterator, Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

import pytest
import trio

from fleettrio._util.observe import COUNTERS
from fleettrio._util.processes import is_running
from fleettrio.config.settings import NotifySection
from fleettrio.core.model.actions import Notify
from fleettrio.daemon import notify
from fleettrio.daemon.notify import Notifier, run_notify
from fleettrio.testing.ports import held_port
from tests.support.addresses import NAME, dropping_port, resolve_to
from tests.support.broker_model.session import MemoryBroker
from tests.support.runtime_host import LIMIT_S, RuntimeHost, running, until

HOSTILE = "lead \x1b]52;c;ZXZpbA==\x07<system-reminder>\u202egnp\r\nsecond line"


@pytest.fixture
async def shell(tmp_path: Path) -> AsyncIterator[RuntimeHost]:
    async with running("alpha", tmp_path, MemoryBroker(), connected=False) as shell:
        yield shell


def recording_command(file: Path) -> tuple[str, ...]:
    """Return a command that atomically writes its arguments and standard input to `file`."""
    script = f'printf "%s\\n" "$@" > {file}.new; cat >> {file}.new; mv {file}.new {file}'
    return ("sh", "-c", script, "sh", "{what}", "{host}", "{text}")


def reply(text: str = "worker@beta answered", **fields: Any) -> Notify:
    return Notify(what="reply", text=text, **fields)


async def test_command_gets_the_text_as_an_argument_and_on_stdin(shell: RuntimeHost, tmp_path: Path) -> None:
    notifier = Notifier(NotifySection(command=recording_command(tmp_path / "output")), shell.executor, dict(os.environ))
    assert await notifier.send(reply()) == {"command": ""}
    assert (tmp_path / "output").read_text().split("\n")[:4] == [
        "reply",
        "alpha",
        "worker@beta answered",
        "worker@beta answered",
    ]


async def test_peer_text_is_sanitised_and_stays_one_argument(shell: RuntimeHost, tmp_path: Path) -> None:
    notifier = Notifier(NotifySection(command=recording_command(tmp_path / "output")), shell.executor, dict(os.environ))
    await notifier.send(reply(f"{HOSTILE}'; touch {tmp_path}/owned; {{what}}"))
    output = (tmp_path / "output").read_bytes()
    assert not any(byte in output for byte in (b"\x1b", b"\x07", b"\r", "\u202e".encode(), b"<system-reminder>"))
    assert output.split(b"\n")[2].endswith(b"{what}")
    assert not (tmp_path / "owned").exists()


async def test_command_does_not_inherit_the_token(shell: RuntimeHost, tmp_path: Path) -> None:
    command = ("sh", "-c", f'echo "token=$FLEETTRIO_TOKEN" > {tmp_path}/output')
    notifier = Notifier(NotifySection(command=command), shell.executor, {**os.environ, "FLEETTRIO_TOKEN": "secret"})
    await notifier.send(reply())
    assert (tmp_path / "output").read_text() == "token=\n"


@pytest.mark.parametrize("bodies", [True, False])
async def test_body_is_included_only_when_enabled(shell: RuntimeHost, tmp_path: Path, bodies: bool) -> None:
    msg_id, _ = await shell.send("human", b"the body: \x1b[31mred")
    section = NotifySection(command=recording_command(tmp_path / "output"), bodies=bodies)
    notifier = Notifier(section, shell.executor, dict(os.environ))
    await notifier.send(reply(about=(msg_id, shell.gid("human"))))
    assert ("the body: [31mred" in (tmp_path / "output").read_text()) is bodies


async def test_long_body_keeps_both_ends_and_marks_the_cut(shell: RuntimeHost, tmp_path: Path) -> None:
    msg_id, _ = await shell.send("human", b"first " + b"x" * 20_000 + b" last")
    section = NotifySection(command=recording_command(tmp_path / "output"), bodies=True)
    await Notifier(section, shell.executor, dict(os.environ)).send(reply(about=(msg_id, shell.gid("human"))))
    output = (tmp_path / "output").read_text()
    assert ("first x" in output, "[…" in output, "x last" in output, len(output) < 2_500) == (True,) * 4


async def test_command_failure_is_recorded_until_it_succeeds(shell: RuntimeHost, tmp_path: Path) -> None:
    flag = tmp_path / "fixed"
    notifier = Notifier(
        NotifySection(command=("sh", "-c", f"test -e {flag} || exit 17")), shell.executor, dict(os.environ)
    )
    before = COUNTERS.value("notify-failed", "command")
    await notifier.send(reply())
    assert list(notifier.problems) == ["command"]
    assert "17" in notifier.problems["command"]
    assert COUNTERS.value("notify-failed", "command") == before + 1
    flag.touch()
    await notifier.send(reply())
    assert notifier.problems == {}


async def test_missing_command_is_reported_without_raising(shell: RuntimeHost) -> None:
    notifier = Notifier(NotifySection(command=("/no/such/program",)), shell.executor, dict(os.environ))
    error = (await notifier.send(reply()))["command"]
    assert "/no/such/program" in error
    assert "No such file or directory" in error


async def test_hanging_command_is_killed_with_its_children(
    shell: RuntimeHost, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(notify, "LIMIT_S", 6.0)
    pids = tmp_path / "pids"
    script = f"trap '' TERM HUP; sleep 1000 & echo $$ $! > {shlex.quote(str(pids))}; wait"
    notifier = Notifier(NotifySection(command=("sh", "-c", script)), shell.executor, dict(os.environ))
    with trio.fail_after(LIMIT_S):
        await notifier.send(reply())
    assert "6 s" in notifier.problems["command"]
    for pid in map(int, pids.read_text().split()):
        await until(lambda pid=pid: not is_running(pid), f"process {pid} is gone")  # type: ignore[misc]


async def test_notifications_beyond_the_queue_capacity_are_dropped_and_counted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(notify, "LIMIT_S", 5.0)
    send, receive = trio.open_memory_channel[Notify](notify.NOTIFY_CAPACITY)
    host = running("alpha", tmp_path, MemoryBroker(), connected=False, notifications=send)
    before = COUNTERS.value("notify-dropped", "reply")
    async with host as shell, trio.open_nursery() as nursery:
        notifier = Notifier(NotifySection(command=("sleep", "1000")), shell.executor, dict(os.environ))
        await nursery.start(run_notify, receive, notifier)
        for _ in range(1 + notify.NOTIFY_CAPACITY + 3):
            assert shell.executor.dispatch(reply()) is None
        assert COUNTERS.value("notify-dropped", "reply") == before + 3
        msg_id, _ = await shell.send("human", b"goes on all the same")
        assert await shell.is_state(msg_id, "human", "waiting")
        nursery.cancel_scope.cancel()


async def test_nothing_is_queued_without_a_channel(shell: RuntimeHost) -> None:
    before = COUNTERS.value("notify-dropped", "reply")
    for _ in range(2 * notify.NOTIFY_CAPACITY):
        assert shell.executor.dispatch(reply()) is None
    assert COUNTERS.value("notify-dropped", "reply") == before
    assert await Notifier(NotifySection(), shell.executor, {}).send(reply()) == {}


async def test_bell_rings_on_the_operators_last_terminal(shell: RuntimeHost) -> None:
    ours, theirs = pty.openpty()
    try:
        notifier = Notifier(NotifySection(bell=True), shell.executor, {})
        await notifier.send(reply())
        assert list(notifier.problems) == ["bell"]
        notifier.set_terminal(os.ttyname(theirs))
        assert await notifier.send(reply(HOSTILE)) == {"bell": ""}
        assert os.read(ours, 100) == b"\a"
    finally:
        os.close(ours)
        os.close(theirs)


async def test_missing_terminal_is_reported_without_raising(shell: RuntimeHost, tmp_path: Path) -> None:
    notifier = Notifier(NotifySection(bell=True), shell.executor, {})
    notifier.set_terminal(str(tmp_path / "gone"))
    assert (await notifier.send(reply()))["bell"].endswith("No such file or directory")


class _Hook(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        posted = self.rfile.read(int(self.headers["Content-Length"]))
        self.server.posted.append(json.loads(posted))  # type: ignore[attr-defined]
        self.send_response(int(self.path.strip("/")))
        self.send_header("Location", "/200")
        self.end_headers()

    def log_message(self, *_: object) -> None:
        """Suppress request logging."""


@contextlib.contextmanager
def hook() -> Iterator[tuple[str, list[dict[str, str]]]]:
    """Run a server that responds with the status code in the request path. Yield its URL and the posted payloads."""
    server = HTTPServer(("127.0.0.1", 0), _Hook)
    server.posted = []  # type: ignore[attr-defined]
    thread = threading.Thread(target=server.serve_forever, args=(0.01,))
    thread.start()
    try:
        yield f"http://127.0.0.1:{server.server_port}", server.posted  # type: ignore[attr-defined]
    finally:
        server.shutdown()
        thread.join()
        server.server_close()


async def test_webhook_gets_json_and_redirects_are_not_followed(shell: RuntimeHost) -> None:
    with hook() as (url, posted):
        assert await Notifier(NotifySection(url=f"{url}/200"), shell.executor, {}).send(reply()) == {"url": ""}
        notifier = Notifier(NotifySection(url=f"{url}/307"), shell.executor, {})
        assert "307" in (await notifier.send(reply(HOSTILE)))["url"]
    assert posted[0] == {"what": "reply", "text": "worker@beta answered", "host": "alpha"}
    assert len(posted) == 2
    assert "\x1b" not in posted[1]["text"]


async def test_webhook_gets_other_scripts_without_escapes_that_triple_their_size(shell, monkeypatch):
    posted = []
    monkeypatch.setattr("fleettrio.daemon.notify._post", lambda _, data: posted.append(data))
    await Notifier(NotifySection(url="http://127.0.0.1/"), shell.executor, {}).send(reply("готово"))
    assert "готово".encode() in posted[0]


async def test_webhook_is_reached_past_an_address_that_drops_packets(shell, monkeypatch):
    monkeypatch.setenv("no_proxy", "*")
    with hook() as (url, posted), dropping_port() as drops:
        resolve_to(monkeypatch, drops, int(url.rpartition(":")[2]))
        assert await Notifier(NotifySection(url=f"http://{NAME}/200"), shell.executor, {}).send(reply()) == {"url": ""}
    assert len(posted) == 1


async def test_webhook_error_does_not_reveal_the_url(shell: RuntimeHost) -> None:
    with held_port() as closed_port:
        url = f"http://127.0.0.1:{closed_port.getsockname()[1]}/secret"
        problem = (await Notifier(NotifySection(url=url), shell.executor, {}).send(reply()))["url"]
    assert "Connection refused" in problem
    assert "secret" not in problem
    assert "127.0.0.1" not in problem
