"""The process transport: exact input, a separate session, and no leftover processes."""

import json
import os
import signal
import stat
import sys
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec
import pytest
import trio

from fleettrio.config.paths import resolve_paths
from fleettrio.core.model.rows import Entity
from fleettrio.errors import ConfigError
from fleettrio.ids import Gid
from fleettrio.testing.agents.room import SOURCE, until
from fleettrio.testing.transport_case import framed as frame_task
from fleettrio.transports import process
from fleettrio.transports.base import AgentState, DeliveryOutcome, NotReady, Reserved, Text, Turn
from fleettrio.transports.factory import NullTransport, open_transport, pull_transport, remove_orphaned_output
from fleettrio.transports.process import ProcessTransport
from fleettrio.transports.text.frame import unframe
from fleettrio.transports.text.sanitise import clean
from fleettrio.transports.tmux import TmuxTransport
from fleettrio.transports.worker_token import worker_token

if TYPE_CHECKING:
    from tests.support.transport_fixtures import Hostile

WORKER = """
import json, os, sys
text = sys.stdin.buffer.read()
record = {"text": text.decode(), "sid": os.getsid(0), "pid": os.getpid(), "cwd": os.getcwd(),
          "id": os.environ["FLEETTRIO_MSG_ID"], "token": os.environ.get("FLEETTRIO_TOKEN")}
print("said", record["id"], flush=True)
temporary = sys.argv[1] + ".new"
open(temporary, "w").write(json.dumps(record))
os.rename(temporary, sys.argv[1])
"""


def framed(body: bytes | str = "three\nlines 漢字 🚀\nSELECT 1;", short_id: str = "9c41d2aa") -> Text:
    return frame_task(body, short_id)


def worker(folder: Path, **options: object) -> ProcessTransport:
    argv = [sys.executable, "-c", WORKER, str(folder / "record.json")]
    return ProcessTransport(argv, cwd=str(folder), **options)  # type: ignore[arg-type]


async def reserve(transport: ProcessTransport) -> Reserved:
    readiness = await transport.reserve("idle")
    assert isinstance(readiness, Reserved), readiness
    return readiness


async def wait_until_idle(transport: ProcessTransport) -> None:
    """Wait until the transport's command has exited."""
    child = transport._running
    assert child is not None
    await until("the command has ended", lambda: child.poll() is not None)


async def test_command_receives_the_exact_text_and_its_identity(tmp_path: Path) -> None:
    output = tmp_path / "out" / "worker.log"
    transport = worker(tmp_path, env={"FLEETTRIO_TOKEN": "w-token"}, output=output)
    text = framed()
    result = await transport.deliver(await reserve(transport), text)
    assert result.outcome is DeliveryOutcome.SUBMITTED
    await wait_until_idle(transport)
    record = json.loads((tmp_path / "record.json").read_text())
    assert record["text"] == text.framed
    assert record["sid"] == record["pid"] != os.getsid(0)
    assert (record["cwd"], record["id"], record["token"]) == (str(tmp_path), "9c41d2aa", "w-token")
    assert output.read_text() == "said 9c41d2aa\n"
    assert stat.S_IMODE(output.stat().st_mode) == 0o600
    assert stat.S_IMODE(output.parent.stat().st_mode) == 0o700


async def test_hostile_body_arrives_sanitised(tmp_path: Path, hostile: Hostile) -> None:
    transport = worker(tmp_path)
    assert (
        await transport.deliver(await reserve(transport), framed(hostile.body))
    ).outcome is DeliveryOutcome.SUBMITTED
    await wait_until_idle(transport)
    assert unframe(json.loads((tmp_path / "record.json").read_text())["text"]) == clean(hostile.body)


async def test_a_body_of_200_kb_arrives_whole(tmp_path: Path) -> None:
    transport = worker(tmp_path)
    body = "\n".join(f"{n:06d} {'記' * 20}" for n in range(3_000))
    assert len(body.encode()) > 200_000
    assert (await transport.deliver(await reserve(transport), framed(body))).outcome is DeliveryOutcome.SUBMITTED
    await wait_until_idle(transport)
    assert unframe(json.loads((tmp_path / "record.json").read_text())["text"]) == body


async def test_token_in_the_daemons_environment_is_not_inherited(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("FLEETTRIO_TOKEN", "of-the-lead")
    transport = worker(tmp_path)
    await transport.deliver(await reserve(transport), framed())
    await wait_until_idle(transport)
    assert json.loads((tmp_path / "record.json").read_text())["token"] is None


async def test_one_run_at_a_time(tmp_path: Path) -> None:
    transport = ProcessTransport(["sh", "-c", "cat >/dev/null; exec tail -f /dev/null"])
    reserved = await reserve(transport)
    assert (await transport.deliver(reserved, framed())).outcome is DeliveryOutcome.SUBMITTED
    assert await transport.state() is AgentState.WORKING
    for when in ("idle", "now"):
        readiness = await transport.reserve(when)
        assert isinstance(readiness, NotReady)
        assert readiness.state is AgentState.WORKING
    assert (await transport.deliver(reserved, framed())).outcome is DeliveryOutcome.NOTHING_WRITTEN
    child = transport._running
    assert child is not None
    await transport.close()
    assert child.poll() is None, "closing leaves the command alone"
    os.kill(child.pid, signal.SIGTERM)
    await wait_until_idle(transport)
    assert await transport.state() is AgentState.IDLE
    assert isinstance(await transport.reserve("idle"), Reserved)


async def test_command_is_reaped_without_polling_the_transport(tmp_path: Path) -> None:
    transport = ProcessTransport(["cat"])
    result = await transport.deliver(await reserve(transport), framed())
    pid = int(result.detail.split()[-1])
    await until("the process is gone from the table", lambda: not Path(f"/proc/{pid}").exists())


@pytest.mark.parametrize("command", ["/nowhere/agent", "no-such-agent-anywhere"])
async def test_missing_command_is_reported_and_nothing_is_written(command: str) -> None:
    transport = ProcessTransport([command])
    readiness = await transport.reserve("idle")
    assert isinstance(readiness, NotReady)
    assert command in readiness.why
    result = await transport.deliver(Reserved("0", AgentState.IDLE), framed())
    assert result.outcome is DeliveryOutcome.NOTHING_WRITTEN
    assert command in result.detail
    assert await transport.state() is AgentState.IDLE


async def test_missing_working_directory_is_reported(tmp_path: Path) -> None:
    readiness = await ProcessTransport(["cat"], cwd=str(tmp_path / "gone")).reserve("idle")
    assert isinstance(readiness, NotReady)
    assert "gone" in readiness.why


@pytest.mark.parametrize(
    ("script", "outcome", "detail"),
    [
        ("exit 3", DeliveryOutcome.UNCONFIRMED, "3"),
        ("exit 0", DeliveryOutcome.SUBMITTED, "process"),
        ("kill -9 $$", DeliveryOutcome.UNCONFIRMED, "signal 9"),
        ("cat >/dev/null; exit 3", DeliveryOutcome.SUBMITTED, "process"),
    ],
)
async def test_outcome_of_a_command_that_exits_immediately(script: str, outcome: DeliveryOutcome, detail: str) -> None:
    transport = ProcessTransport(["sh", "-c", script])
    result = await transport.deliver(await reserve(transport), framed())
    assert result.outcome is outcome
    assert detail in result.detail


async def test_a_command_that_never_reads_is_unconfirmed() -> None:
    transport = ProcessTransport(["tail", "-f", "/dev/null"], read_bound_s=0.2)
    result = await transport.deliver(await reserve(transport), framed())
    assert result.outcome is DeliveryOutcome.UNCONFIRMED
    assert "0.2 s" in result.detail
    child = transport._running
    assert child is not None
    os.kill(child.pid, signal.SIGTERM)
    await wait_until_idle(transport)


@pytest.mark.parametrize(
    ("ending", "how", "number"), [("exit 0", "done", ""), ("exit 3", "error", "3"), ("kill -9 $$", "error", "9")]
)
async def test_each_run_is_a_turn_that_says_how_the_command_ended(tmp_path, ending, how, number):
    argv, output = ["sh", "-c", f"cat >/dev/null; {ending}"], tmp_path / "out.log"
    transport = ProcessTransport(argv, output=output)
    await transport.deliver(await reserve(transport), msgspec.structs.replace(framed(), ids=("a",)))
    await wait_until_idle(transport)
    await transport.state()
    (turn,) = transport.turns_over()
    assert (turn.how, turn.detail[-1:]) == (how, number)
    later = ProcessTransport(argv, output=output)
    assert await later.state() is AgentState.IDLE
    assert (later.received(), later.turns_over()) == (("a",), [turn if number else Turn(None, "session")])


async def test_a_failure_quotes_the_end_of_its_own_standard_error_and_no_output(tmp_path):
    script = "cat >/dev/null; echo private; test -e ran || { touch ran; seq -f '\x1b[31m%g' 1000 >&2; }; exit 4"
    transport, details = ProcessTransport(["sh", "-c", script], cwd=str(tmp_path), output=tmp_path / "out.log"), []
    for shown in ("\x1b[31m1000", "private"):
        await transport.deliver(await reserve(transport), framed())
        await wait_until_idle(transport)
        await transport.state()
        details += [turn.detail.partition("code 4")[2] for turn in transport.turns_over()]
        assert (await transport.output(40)).split()[-1] == shown
    assert (details[0][:3], details[0][-8:], "private" in details[0], details[1]) == (": …", "999 1000", False, "")


@pytest.mark.parametrize(("command", "received"), [("cat", ("a",)), ("true", ())])
async def test_message_that_is_read_late_is_confirmed(tmp_path, command, received):
    script = f"while [ ! -e go ]; do sleep 0.01; done; {command}; exit 1"
    transport = ProcessTransport(["sh", "-c", script], cwd=str(tmp_path), output=tmp_path / "out", read_bound_s=0.05)
    result = await transport.deliver(await reserve(transport), msgspec.structs.replace(framed(), ids=("a",)))
    (tmp_path / "go").touch()
    await wait_until_idle(transport)
    assert (result.outcome, await transport.state()) == (DeliveryOutcome.UNCONFIRMED, AgentState.IDLE)
    assert transport.received() == ProcessTransport(["true"], output=tmp_path / "out").received() == received


async def test_the_command_outlives_the_process_that_started_it(tmp_path: Path) -> None:
    program = f"""
import trio
from fleettrio.transports.base import Text
from fleettrio.transports.process import ProcessTransport
async def main():
    via = ProcessTransport(["sh", "-c", "cat >got; echo $$ >pid.new; mv pid.new pid; exec tail -f /dev/null"],
                           cwd={str(tmp_path)!r})
    done = await via.deliver(await via.reserve("idle"), Text("the text", "", "9c41d2aa", "n"))
    print(done.outcome, flush=True)
trio.run(main)
"""
    env = {**os.environ, "PYTHONPATH": SOURCE}
    ended = await trio.run_process(
        [sys.executable, "-c", program], env=env, capture_stdout=True, capture_stderr=True, check=False
    )
    assert (ended.stdout.strip(), ended.stderr) == (b"submitted", b"")
    await until("the command has written its pid", (tmp_path / "pid").exists)
    pid = int((tmp_path / "pid").read_text())
    assert (tmp_path / "got").read_text() == "the text"
    os.kill(pid, 0)
    os.kill(pid, signal.SIGTERM)


async def test_output_file_is_truncated_at_the_limit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(process, "OUTPUT_LIMIT", 1_000)
    monkeypatch.setattr(process, "WATCH_S", 0.01)
    output = tmp_path / "worker.log"
    script = "cat >/dev/null; i=0; while [ ! -e stop ]; do echo line; done; echo last"
    transport = ProcessTransport(["sh", "-c", script], cwd=str(tmp_path), output=output)
    sizes = [0]

    def shrank() -> bool:
        sizes.append(output.stat().st_size)
        return sizes[-1] < sizes[-2]

    try:
        await transport.deliver(await reserve(transport), framed())
        await until("the file was truncated", shrank)
    finally:
        (tmp_path / "stop").touch()  # or the command would write for ever
    await wait_until_idle(transport)


async def test_end_of_the_output_survives_truncation(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(process, "OUTPUT_LIMIT", 1_000)
    monkeypatch.setattr(process, "WATCH_S", 0.01)
    output = tmp_path / "worker.log"
    output.write_text("an earlier run\n" * 50)
    script = "cat >/dev/null; printf '%s\\n' \"$(seq 400)\"; while [ ! -e stop ]; do sleep 0.01; done"
    transport = ProcessTransport(["sh", "-c", script], cwd=str(tmp_path), output=output)
    try:
        await transport.deliver(await reserve(transport), framed())
        await until("the file was truncated", lambda: "an earlier run" not in output.read_text())
        await until("the truncation is recorded", lambda: transport._output_start == 0)
        assert (await transport.output(40)).endswith("399\n400\n")
        assert output.stat().st_size <= 1_000
    finally:
        (tmp_path / "stop").touch()
    await wait_until_idle(transport)


async def test_files_are_limited_when_this_daemon_did_not_start_their_writer(tmp_path, monkeypatch):
    monkeypatch.setattr(process, "OUTPUT_LIMIT", 1_000)
    files = (tmp_path / "worker.log", tmp_path / "worker.err")
    transport = ProcessTransport(["true"], output=files[0])
    for file in files:
        file.write_bytes(b"x" * 2_000 + b"end")
    await transport.state()
    for kept in map(Path.read_bytes, files):
        assert (kept.startswith(process.CUT_MARK), kept.endswith(b"end"), len(kept) <= 1_000) == (True, True, True)


def test_old_files_of_agents_that_no_longer_exist_are_removed(tmp_path):
    folder = resolve_paths(env := {"FLEETTRIO_HOME": str(tmp_path)}).state_dir / "output"
    folder.mkdir(parents=True)
    for name in ("kept.log", "kept.pid", "gone.log", "gone.err", "gone.pid"):
        (folder / name).touch()
        os.utime(folder / name, (0, 0))
    (folder / "recent.log").touch()
    remove_orphaned_output({"kept"}, env)
    assert sorted(file.name for file in folder.iterdir()) == ["kept.log", "kept.pid", "recent.log"]


def test_no_command_is_an_error() -> None:
    with pytest.raises(ConfigError) as caught:
        ProcessTransport([])
    assert "--command" in caught.value.hint


ENTITY = Entity(gid=Gid("00000000-0000-4000-8000-000000000001"), name="worker", salt=b"")


async def test_each_entity_gets_its_transport(tmp_path: Path) -> None:
    env = {"FLEETTRIO_HOME": str(tmp_path)}
    assert isinstance(open_transport(ENTITY, env), NullTransport)
    tmux = open_transport(msgspec.structs.replace(ENTITY, transport="tmux", target="x:%3", harness="script"), env)
    assert isinstance(tmux, TmuxTransport)
    assert (tmux.name, tmux.wakes) == ("tmux", True)
    command = msgspec.structs.replace(ENTITY, transport="process", target="sh -c 'cat >got'", cwd=str(tmp_path))
    transport = open_transport(command, env)
    assert isinstance(transport, ProcessTransport)
    assert (await transport.deliver(await reserve(transport), framed())).outcome is DeliveryOutcome.SUBMITTED
    await wait_until_idle(transport)
    assert (tmp_path / "got").read_text() == framed().framed
    assert (tmp_path / "state" / "output" / f"{ENTITY.gid}.log").exists()


async def test_command_gets_its_worker_token_instead_of_the_daemons_token(tmp_path: Path) -> None:
    env = {"FLEETTRIO_HOME": str(tmp_path), "FLEETTRIO_TOKEN": "inherited by the daemon"}
    print_token = "sh -c 'cat >/dev/null; printf %s \"$FLEETTRIO_TOKEN\" >token'"
    command = msgspec.structs.replace(ENTITY, transport="process", target=print_token, cwd=str(tmp_path))
    for token in ("", worker_token("the operator's token", command)):
        transport = open_transport(command, env, token)
        assert isinstance(transport, ProcessTransport)
        await transport.deliver(await reserve(transport), framed())
        await wait_until_idle(transport)
        assert (tmp_path / "token").read_text() == token


def test_worker_token_is_unique_to_a_command_agent() -> None:
    command = msgspec.structs.replace(ENTITY, transport="process", target="work")
    other = msgspec.structs.replace(command, gid=Gid("00000000-0000-4000-8000-000000000002"))
    token = worker_token("a" * 64, command)
    assert token == worker_token("a" * 64, msgspec.structs.replace(command, status="working", target="other"))
    assert token not in (worker_token("b" * 64, command), worker_token("a" * 64, other))
    assert worker_token("a" * 64, ENTITY) == worker_token("", command) == ""


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({"transport": "carrier-pigeon"}, "carrier-pigeon"),
        ({"transport": "tmux", "target": "main"}, "'main'"),
        ({"transport": "tmux", "target": "%1", "harness": "nope"}, "'nope'"),
        ({"transport": "process", "target": "sh -c 'open"}, "sh -c 'open"),
        ({"transport": "process", "target": ""}, "command"),
    ],
)
def test_invalid_transport_settings_are_reported(tmp_path: Path, changes: dict[str, str], expected: str) -> None:
    entity = msgspec.structs.replace(ENTITY, **changes)
    with pytest.raises(ConfigError, match=expected):
        open_transport(entity, {"FLEETTRIO_HOME": str(tmp_path)})


async def test_pull_client_never_gets_a_push_delivery() -> None:
    transport = pull_transport()
    for when in ("idle", "turn", "now"):
        assert isinstance(await transport.reserve(when), NotReady)
    result = await transport.deliver(Reserved("", AgentState.UNKNOWN), framed())
    assert result.outcome is DeliveryOutcome.NOTHING_WRITTEN
    assert (transport.name, transport.wakes) == ("pull", False)


async def test_profile_variables_are_not_passed_on_a_command_line(tmp_path: Path) -> None:
    # With no `env` program on PATH, the command can only run if the transport sets the variable itself.
    argv = ["env", "KEY=a=b", "/bin/sh", "-c", 'echo "$KEY" >got']
    transport = ProcessTransport(argv, env={"PATH": str(tmp_path)}, cwd=str(tmp_path))
    delivery = await transport.deliver(await transport.reserve("idle"), Text("x", "x", "1", "1"))
    assert delivery.outcome is DeliveryOutcome.SUBMITTED
    assert (tmp_path / "got").read_text() == "a=b\n"
