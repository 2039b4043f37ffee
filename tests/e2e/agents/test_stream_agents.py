"""Transports other than tmux, on a real daemon: long-running stream programs, HTTP and plugins."""

import contextlib
import os
import shlex
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest

from fleettrio.core.agents.stop import TRANSPORT_DETAILS
from fleettrio.schema import Detach
from fleettrio.testing.agents.room import SOURCE, StandIn, TmuxRoom, composer
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import Host
from fleettrio.testing.opencode_server import OpencodeServer
from fleettrio.testing.ports import held_port
from fleettrio.testing.waiting import wait_until
from fleettrio.transports.text.frame import unframe
from tests.support.e2e.calls import inbox, view, wait_status_text

TALKER = [sys.executable, "-P", "-m", "fleettrio.testing.agents.talker"]
IGNORE_SIGNALS = ("/bin/sh", "-c", "trap '' TERM HUP; exec \"$@\"", "sh")
"""A command prefix that makes the program ignore SIGTERM and SIGHUP."""
EXAMPLE = Path(__file__).parents[3] / "examples" / "transports" / "screen"
SCRIPT_HARNESS = Path(SOURCE) / "fleettrio" / "transports" / "harness" / "script.toml"
UTF_8 = {"LC_ALL": "C.UTF-8"}
STARTED: list[StandIn] = []
BROKEN = """
class Broken:
    name, wakes = "broken", True
    def __init__(self, target, harness, env): pass
    async def state(self): raise RuntimeError("no state")
    async def reserve(self, when): raise RuntimeError("the pigeon is ill")
    async def deliver(self, reserved, text): raise RuntimeError("no delivery")
    async def close(self): pass
"""


@pytest.fixture(scope="module")
def alpha(room: TmuxRoom) -> Iterator[Host]:
    with Fleet(None, "alpha", env=room.env) as fleet:
        (fleet["alpha"].paths.config_dir / "harness").mkdir()
        yield fleet["alpha"]


@pytest.fixture(scope="module", autouse=True)
def _kill_programs() -> Iterator[None]:
    """Stream programs outlive their daemon."""
    yield
    for agent in STARTED:
        kill_all(agent)


@pytest.fixture(scope="module")
def plugged(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Host]:
    """Start a host whose daemon has two transport plugins: a broken one and the GNU Screen example."""
    site = tmp_path_factory.mktemp("site")
    info = site / "pigeons-1.0.dist-info"
    info.mkdir()
    (info / "METADATA").write_text("Metadata-Version: 2.1\nName: pigeons\nVersion: 1.0\n")
    (info / "entry_points.txt").write_text(
        "[fleettrio.transports]\nbroken = pigeons:Broken\nscreen = fleettrio_screen:open_screen\n"
    )
    (site / "pigeons.py").write_text(BROKEN)
    with Fleet(None, "alpha") as fleet:
        host = fleet["alpha"]
        host.stop()
        path = os.pathsep.join((host.env["PYTHONPATH"], str(site), str(EXAMPLE)))
        screens = fleet.folder / "screens"
        screens.mkdir(mode=0o700)
        host.env |= {"SCREENDIR": str(screens), "TERM": "xterm"}
        harnesses = host.paths.config_dir / "harness"
        harnesses.mkdir()
        shutil.copy(EXAMPLE / "ascii.toml", harnesses)
        host.up({"PYTHONPATH": path, **UTF_8})
        yield host


def kill_all(agent: StandIn) -> None:
    """Kill the agent's remaining processes. Check each command line first, because a pid may have been reused."""
    for event in agent.events("begun"):
        with contextlib.suppress(OSError):
            if str(agent.log).encode() in Path(f"/proc/{event['pid']}/cmdline").read_bytes():
                os.kill(event["pid"], signal.SIGKILL)


def stream_agent(host: Host, folder: Path, name: str, *options: str, prefix: Sequence[str] = ()) -> StandIn:
    log = folder / f"{name}.jsonl"
    command = shlex.join([*prefix, *TALKER, "--log", str(log), *options])
    STARTED.append(StandIn("", "", log))
    host.ok("attach", "--name", name, "--command", command, "--stream")
    return STARTED[-1]


def test_stream_program_replies_with_its_result_line(alpha: Host, tmp_path: Path) -> None:
    agent = stream_agent(alpha, tmp_path, "aide", "--answer", "looks good to me")
    for number in range(2):
        done = alpha.cli("send", "aide", f"please review part {number}", "--wait", "--timeout", "90s")
        assert done.code == 0, done.err
        assert "looks good to me" in done.text
    assert len(agent.turns()) == 2
    assert len(agent.events("begun")) == 1


def test_stream_program_survives_daemon_restart_mid_turn(alpha: Host, tmp_path: Path) -> None:
    agent = stream_agent(alpha, tmp_path, "patient", "--hold", "--answer", "after all")
    alpha.ok("send", "patient", "think about it", "--wait=delivered", "--timeout", "90s")
    alpha.kill()
    alpha.up()
    waiting = alpha.ok("send", "patient", "and then this", "--json").json()["messages"][0]["short"]
    wait_status_text(alpha, waiting, "working")
    agent.finish()
    wait_until("the next turn starts", lambda: len(agent.turns()) == 2)
    agent.finish()
    wait_until("the automatic reply arrives", lambda: any("after all" in each.preview for each in inbox(alpha)))
    assert len(agent.events("begun")) == 1


def test_detach_terminates_stream_program(alpha: Host, tmp_path: Path) -> None:
    agent = stream_agent(alpha, tmp_path, "short", "--answer", "yes")
    alpha.ok("send", "short", "are you there?", "--wait", "--timeout", "90s")
    pid = agent.pid
    alpha.ok("detach", "short")
    wait_until("the program has exited", lambda: not Path(f"/proc/{pid}").exists())


def test_programs_detached_just_before_shutdown_are_terminated(alpha: Host, tmp_path: Path) -> None:
    names = [f"late-{number}" for number in range(4)]
    agents = [stream_agent(alpha, tmp_path, name, "--answer", "yes", prefix=IGNORE_SIGNALS) for name in names]
    attached = stream_agent(alpha, tmp_path, "stays", "--answer", "yes")
    wait_until("all programs have started", lambda: all(agent.events("begun") for agent in (*agents, attached)))
    with alpha.client() as client:
        for name in names:
            client.call("detach", Detach(name=name, forget=True))
        alpha.stop()
    wait_until("the detached programs exit", lambda: not any(Path(f"/proc/{agent.pid}").exists() for agent in agents))
    assert Path(f"/proc/{attached.pid}").exists()
    alpha.up()
    assert "yes" in alpha.ok("send", "stays", "still there?", "--wait", "--timeout", "90s").text
    assert len(attached.events("begun")) == 1


def test_programs_detached_just_before_a_crash_are_terminated_by_next_daemon(alpha: Host, tmp_path: Path) -> None:
    agent = stream_agent(alpha, tmp_path, "survivor", "--answer", "yes", prefix=IGNORE_SIGNALS)
    wait_until("the program has started", lambda: agent.events("begun"))
    pid = agent.pid
    with alpha.client() as client:  # The CLI is too slow: the crash must fall within the five-second grace period.
        client.call("detach", Detach(name="survivor", forget=True))
        alpha.kill()
    assert Path(f"/proc/{pid}").exists()
    alpha.up()
    wait_until("the program has exited", lambda: not Path(f"/proc/{pid}").exists())


def test_broken_transport_affects_only_its_agent_and_reports_the_error(plugged: Host, tmp_path: Path) -> None:
    plugged.ok("attach", "--name", "pigeon", "--transport", "broken", "--target", "roof")
    short = plugged.ok("send", "pigeon", "fly", "--json").json()["messages"][0]["short"]
    wait_status_text(plugged, short, "the pigeon is ill")
    stream_agent(plugged, tmp_path, "other", "--answer", "unharmed")
    assert "unharmed" in plugged.ok("send", "other", "and you?", "--wait", "--timeout", "90s").text


@pytest.mark.release_variants
@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        (("--transport", "never-was", "--target", "x"), "'never-was'"),
        (("--transport", "tmux", "--target", "%1"), "--pane"),
        (("--transport", "http", "--target", "https://{closed}/session/s"), "'https://{closed}/session/s'"),
        (("--transport", "http", "--target", "http://{closed}/session/s"), "connect"),
        (("--transport", "broken"), "--target"),
        (("--stream",), "--command"),
    ],
)
def test_attach_rejects_unusable_transport(alpha: Host, arguments: tuple[str, ...], expected: str) -> None:
    with held_port() as holder:
        closed = f"127.0.0.1:{holder.getsockname()[1]}"
        done = alpha.cli("attach", "--name", "nobody", *(argument.format(closed=closed) for argument in arguments))
    assert done.code in (2, 3)
    assert expected.format(closed=closed) in done.err
    assert alpha.agent("nobody@alpha") is None


def test_stop_terminates_attached_stream_program_and_reports_it(alpha: Host, tmp_path: Path) -> None:
    agent = stream_agent(alpha, tmp_path, "brief", "--answer", "yes")
    alpha.ok("send", "brief", "are you there?", "--wait", "--timeout", "90s")
    assert TRANSPORT_DETAILS["stream"] in " ".join(alpha.ok("stop", "brief").text.split())
    wait_until("the program has exited", lambda: not Path(f"/proc/{agent.pid}").exists())


def test_opencode_session_without_a_pane_gets_messages_over_http(alpha: Host) -> None:
    with OpencodeServer("ses_1") as server:
        alpha.ok("attach", "--name", "code", "--transport", "http", "--target", f"{server.url}/session/ses_1")
        sent = alpha.ok("send", "code", "please review", "--wait=delivered", "--timeout", "90s", "--json")
        assert [unframe(text) for text in server.turns] == ["please review"]
        assert view(alpha, sent.json()["messages"][0]["short"]).via == "http"
        server.asking = ["ses_1"]
        waiting = alpha.ok("send", "code", "and this", "--json").json()["messages"][0]["short"]
        wait_status_text(alpha, waiting, "permission")
        assert len(server.turns) == 1
        server.asking = []
        wait_until("the message is delivered", lambda: len(server.turns) == 2)


def test_headless_claude_gets_messages_as_stream_json(alpha: Host, tmp_path: Path) -> None:
    log = tmp_path / "claude.jsonl"
    STARTED.append(StandIn("", "", log))
    command = shlex.join([*TALKER, "--log", str(log), "--stream-json", "--answer", "done, in one line"])
    alpha.ok("attach", "--name", "headless", "--command", command, "--stream", "--harness", "claude")
    assert "done, in one line" in alpha.ok("send", "headless", "go", "--wait", "--timeout", "90s").text
    assert [unframe(turn) for turn in StandIn("", "", log).turns()] == ["go"]


def test_gnu_screen_example_works_as_documented(plugged: Host, tmp_path: Path) -> None:
    log = tmp_path / "screen.jsonl"
    screen = ["screen", "-S", "work"]
    start = [*screen, "-U", "-c", "/dev/null", "-dm", *composer(log, "--glyph", ">")]
    subprocess.run(start, env=plugged.env | UTF_8, check=True)
    try:
        wait_until("the program has started", lambda: StandIn("", "", log).events("begun"))
        attach = ("attach", "--name", "old", "--transport", "screen", "--target", "work", "--harness", "ascii")
        wait_until("the agent is attached", lambda: plugged.cli(*attach).code == 0)
        plugged.ok("send", "old", "please review", "--wait=delivered", "--timeout", "90s")
        (turn,) = StandIn("", "", log).turns()
        assert unframe(turn) == "please review"
        listed = plugged.agent("old@alpha")
        assert listed is not None
        assert (listed.path, listed.wakes) == ("screen", True)
    finally:
        subprocess.run([*screen, "-X", "quit"], env=plugged.env, check=False)
    wait_until("the agent is away", lambda: (agent := plugged.agent("old@alpha")) and agent.status == "away", 90)


def test_attach_reports_invalid_harness_file(alpha: Host) -> None:
    file = alpha.paths.config_dir / "harness" / "bad.toml"
    file.write_text("about = 'x'\ncomposer = '('\n")
    done = alpha.cli("attach", "--name", "nobody", "--command", "cat", "--harness", "bad")
    assert done.code == 3
    assert "composer" in done.err
    assert "bad.toml" in done.err.replace("\n", "")
