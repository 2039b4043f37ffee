"""Run the whole demo and check its result, its isolation from the caller's settings, and its clean-up.

The default scenario also runs in `tests/release/e2e/fleet/test_without_rabbitmq.py`, as a new user would run it.
"""

import functools
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext, suppress
from pathlib import Path

import pytest

import fleettrio
from fleettrio.cli.main import run
from fleettrio.demo import bridge, main, regions
from fleettrio.demo.main import MAX_TMPDIR_BYTES, new_folder
from fleettrio.demo.stories import STORIES
from fleettrio.testing.waiting import wait_until

SOURCE = str(Path(fleettrio.__file__).resolve().parent.parent)
TIMEOUT_S = 900.0


@pytest.fixture
def temp_dir() -> Iterator[Path]:
    """Create the demo's TMPDIR, with a path that is short enough for sockets."""
    folder = Path(tempfile.mkdtemp(prefix="ft-", dir="/tmp"))
    yield folder
    shutil.rmtree(folder)


@pytest.fixture
def env(temp_dir: Path) -> dict[str, str]:
    """Return an environment with a home that the demo must not touch and a setting that no daemon accepts."""
    home = temp_dir / "home-of-the-caller"
    caller = {**os.environ, "PYTHONPATH": SOURCE, "FLEETTRIO_HOME": str(home), "FLEETTRIO_TIMERS_BEAT_S": "never"}
    return {**caller, "TMPDIR": str(temp_dir), "CLAUDECODE": "1", "FLEETTRIO_TOKEN": "nobody's"}


@pytest.fixture
def run_here(monkeypatch, capsys, env, temp_dir):
    """Return a function that runs the demo in this process, so that its commands are forked."""
    for name in env.keys() - {"PYTHONPATH", "TMPDIR"}:
        monkeypatch.setenv(name, env[name])
    monkeypatch.setattr(tempfile, "tempdir", str(temp_dir))
    return lambda *options: (run(["demo", *options]), capsys.readouterr().out)


@contextmanager
def demo(env: dict[str, str], *options: str) -> Iterator[subprocess.Popen[str]]:
    """Run the demo, and interrupt it if it is still running when the block ends."""
    command = [sys.executable, "-P", "-m", "fleettrio", "demo", *options]
    running = subprocess.Popen(command, env=env, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    try:
        yield running
    finally:
        if running.poll() is None:
            running.send_signal(signal.SIGINT)
        running.communicate(timeout=300)


def demo_processes(folder: Path) -> list[str]:
    """List the processes whose command line, environment or log mentions a demo directory under `folder`."""
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        try:
            details = (process / "cmdline").read_bytes() + (process / "environ").read_bytes()
        except OSError:
            continue
        with suppress(OSError):
            details += bytes((process / "fd/2").readlink())
        if process.name != str(os.getpid()) and str(folder / "ft-demo-").encode() in details:
            found.append(f"{process.name} {details[:80]!r}")
    return found


def assert_all_exited(folder: Path) -> None:
    """Wait until all of the demo's processes have exited."""
    wait_until("the demo's processes have exited", lambda: not demo_processes(folder))


def test_the_default_scenario_passes_within_70_lines(run_here):
    code, output = run_here()
    assert code == 0, output
    lines = [line for line in output.splitlines() if not line.startswith("   …")]  # progress depends on the load
    assert len(lines) <= 70, output


@pytest.mark.release
def test_every_story_passes_and_nothing_is_left_behind(run_here, temp_dir):
    code, output = run_here("--scenario", "all")
    lines = output.splitlines()
    assert lines[-1] == f"demo: {len(STORIES)} of {len(STORIES)} stories passed", output
    assert code == 0
    assert "\x1b" not in output, "piped output must have no escape sequences"
    assert_all_exited(temp_dir)
    assert list(temp_dir.iterdir()) == [], "the demo must remove its directory and not create the caller's home"


@pytest.mark.release
@pytest.mark.timing
@pytest.mark.parametrize("scenario", ["bridge", "regions"])
def test_scenario_passes_and_nothing_is_left_behind(env, temp_dir, scenario):
    with demo(env, "--scenario", scenario) as running:
        output, _ = running.communicate(timeout=TIMEOUT_S)
    assert running.returncode == 0, output
    assert_all_exited(temp_dir)
    assert list(temp_dir.iterdir()) == []


@pytest.mark.release
def test_join_scenario_passes_and_nothing_is_left_behind(run_here, temp_dir):
    code, output = run_here("--scenario", "join")
    assert (code, output.splitlines()[-1]) == (0, "demo: 4 of 4 stories passed"), output
    assert_all_exited(temp_dir)
    assert list(temp_dir.iterdir()) == []


@pytest.mark.release
def test_join_scenario_leaves_nothing_behind_if_interrupted_while_the_broker_starts(env, temp_dir):
    with demo(env, "--scenario", "join") as running:
        wait_until("the broker is starting", lambda: any("beam" in each for each in demo_processes(temp_dir)))
        running.send_signal(signal.SIGINT)
        output, _ = running.communicate(timeout=300)
    assert running.returncode == 130, output
    assert_all_exited(temp_dir)
    assert list(temp_dir.iterdir()) == []


@pytest.fixture
def without_beta(monkeypatch, run_here):
    """Like `run_here`, with short waits for what cannot happen without beta."""
    monkeypatch.setattr(bridge, "_STEP_LIMIT_S", 1)
    for story in STORIES:
        monkeypatch.setattr(f"{story.__module__}.SYNC_TIMEOUT_S", 1, raising=False)
    return functools.partial(run_here, "--without-beta")


@pytest.mark.release
def test_bridge_scenario_fails_when_beta_is_offline(without_beta, temp_dir):
    code, output = without_beta("--scenario", "bridge")
    assert (code, output.count("✗")) == (1, 2), output
    assert_all_exited(temp_dir)


@pytest.mark.release
def test_regions_scenario_fails_if_traffic_stays_on_the_direct_link(monkeypatch, capsys, broker):
    monkeypatch.setattr(regions, "BrokerNode", lambda _: nullcontext(broker))
    monkeypatch.setattr(regions, "_SHORT_RTT_S", 0.4)
    monkeypatch.setitem(main._SCENARIOS, "regions", (regions.scenario, ["direct", "slow link"]))
    monkeypatch.setattr(regions, "STORIES", (regions.direct, regions.slow_link))
    assert main.run_demo(["--scenario=regions"]) == 1
    assert capsys.readouterr().out.splitlines()[-1] == "demo: 1 of 2 stories passed"


@pytest.mark.release
def test_stories_fail_when_beta_is_offline(without_beta, temp_dir):
    code, output = without_beta("--scenario", "fleet", "--keep")
    summary = re.fullmatch(r"demo: (\d+) of (\d+) stories passed", output.splitlines()[-1])
    assert summary, output
    assert int(summary[1]) < int(summary[2]) == len(STORIES)
    assert code == 1
    failures = [line for line in output.splitlines() if "✗" in line]
    assert len(failures) == len(STORIES) - int(summary[1]), output
    assert any("worker@beta" in line for line in failures), "a failure must name the missing agent"
    assert_all_exited(temp_dir)
    (kept,) = temp_dir.iterdir()
    passwords = list(kept.glob("*/broker.password"))
    assert {file.parent.name for file in passwords} == {"alpha", "beta"}
    assert {file.stat().st_mode & 0o777 for file in passwords} == {0o600}
    assert len({file.read_text() for file in passwords}) == 2, "each host must have its own login"
    assert len({(kept / host / "state/keys/host.json").read_text() for host in ("alpha", "beta")}) == 2


@pytest.mark.release
def test_interrupt_stops_all_processes_and_removes_the_directory(env: dict[str, str], temp_dir: Path) -> None:
    with demo(env) as running:
        assert running.stdout
        for line in running.stdout:
            if line.startswith("1/"):
                break
        assert demo_processes(temp_dir), "the demo must have started processes by now"
        running.send_signal(signal.SIGINT)
        output, _ = running.communicate(timeout=300)
    assert running.returncode == 130, output
    assert_all_exited(temp_dir)
    assert list(temp_dir.iterdir()) == []


def test_unknown_option_is_a_usage_error(env: dict[str, str]) -> None:
    with demo(env, "--without-gamma") as running:
        output, _ = running.communicate(timeout=300)
    assert running.returncode == 2
    assert "--without-gamma" in output


def test_long_tmpdir_is_avoided_so_that_socket_paths_fit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    deep = tmp_path / ("d" * MAX_TMPDIR_BYTES)
    deep.mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(deep))
    folder = new_folder()
    assert deep not in folder.parents
    folder.rmdir()
