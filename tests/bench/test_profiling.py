"""Flame graph rendering and profiler errors."""

import pathlib
import shutil
import subprocess
import sys
import xml.etree.ElementTree as ET

import pytest

from fleettrio.bench import profiling
from fleettrio.bench.context import Context
from fleettrio.bench.reporting.flamegraph import (
    IDLE_FUNCTIONS,
    flame_svg,
    package_of,
    package_shares,
    read_stacks,
    without_idle,
)
from fleettrio.cli.main import run
from fleettrio.daemon.store.writer import Writer

RAW = """\
main (/home/someone/x/.venv/bin/fleettrio:1);run (fleettrio/daemon.py:5);step (trio/_core/_run.py:7) 20
run (fleettrio/daemon.py:5);handle (/home/someone/src/fleettrio/core/gateway.py:30);\
<lambda> (/usr/lib/python3.11/json/x.py:3) 60
run (fleettrio/daemon.py:5);commit (/opt/v/lib/python3.11/site-packages/fleettrio/store/writer.py:8) 19
run (fleettrio/daemon.py:5);seldom (fleettrio/daemon.py:9) 1
process 12:python
"""


def test_flame_graph_names_functions_without_machine_paths() -> None:
    svg = flame_svg(read_stacks(RAW * 10), "the daemon")
    titles = [found.text or "" for found in ET.fromstring(svg).iter("{http://www.w3.org/2000/svg}title")]  # noqa: S314
    assert "handle (fleettrio/core/gateway.py:30), 60.0%" in titles
    assert "<lambda> (json/x.py:3), 60.0%" in titles
    assert "the daemon, 100.0%" in titles
    assert not any(path in svg for path in ("/home", "/opt", "/usr", "someone", "site-packages"))


def test_rare_frame_is_omitted_but_counts_towards_its_caller() -> None:
    stacks: dict[tuple[str, ...], int] = {("all", "often"): 999, ("all", "seldom"): 1}
    svg = flame_svg(stacks, "it")
    assert "seldom" not in svg
    assert "all, 100.0%" in svg


def test_sample_counts_for_innermost_known_package() -> None:
    assert package_shares(read_stacks(RAW)) == {"core": 0.6, "trio": 0.2, "store": 0.19, "daemon": 0.01}
    assert package_of("run (fleettrio/daemon.py:5)") == "daemon"
    assert package_of("loads (json/__init__.py:5)") == ""


def test_idle_threads_are_excluded() -> None:
    waiting = [("run (a.py:1)", f"{name} (b.py:2)") for name in IDLE_FUNCTIONS]
    assert without_idle(dict.fromkeys([*waiting, ("run (a.py:1)",)], 5)) == {("run (a.py:1)",): 5}
    assert hasattr(Writer, IDLE_FUNCTIONS[0].partition(".")[2]), "the method was renamed; update IDLE_FUNCTIONS"


def test_flame_graph_without_samples_is_an_error() -> None:
    with pytest.raises(ValueError, match="samples"):
        flame_svg(read_stacks("process 1:python\n"), "it")


def test_missing_py_spy_error_gives_install_command(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(sys, "executable", str(tmp_path / "python"))
    monkeypatch.setenv("PATH", str(tmp_path))
    assert run(["bench", "hop", "--profile", str(tmp_path / "flames")]) == 3
    assert "python -m pip install 'py-spy>=0.4'" in capsys.readouterr().err
    assert not (tmp_path / "flames").exists()


def test_py_spy_permission_error_gives_ptrace_hint(tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch) -> None:
    refusing = tmp_path / "py-spy"
    refusing.write_text("#!/bin/sh\necho 'Permission denied' >&2\nexit 1\n", "utf-8")
    refusing.chmod(0o755)
    monkeypatch.setattr(sys, "executable", str(tmp_path / "python"))
    with (
        pytest.raises(profiling.ProfileError, match="Permission denied") as found,
        profiling.sampling(1, tmp_path / "raw"),
    ):
        pytest.fail("the block must not run")
    assert "ptrace_scope" in (found.value.hint or "")


def test_process_is_sampled_if_py_spy_is_installed(tmp_path: pathlib.Path) -> None:
    if shutil.which("py-spy", path=str(pathlib.Path(sys.executable).parent)) is None:
        with pytest.raises(profiling.ProfileError), Context() as context:
            next(profiling.profile_hop(context, tmp_path))
        return
    program = "def busy():\n    while True: pass\nprint('READY', flush=True)\nbusy()"
    with subprocess.Popen([sys.executable, "-c", program], stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout is not None
            process.stdout.readline()
            with profiling.sampling(process.pid, tmp_path / "raw"):
                subprocess.run([sys.executable, "-c", "sum(range(10**7))"], check=True)
        finally:
            process.kill()
    assert any("busy" in frame for stack in read_stacks((tmp_path / "raw").read_text("utf-8")) for frame in stack)


@pytest.mark.parametrize("kind", ["micro", "all"])
def test_profile_option_applies_only_to_hop(kind: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["bench", kind, "--profile", "here"]) == 2
    assert {"--profile", "hop", kind} <= set(capsys.readouterr().err.replace(",", " ").split())
