"""A path that names a standard stream or a pipe is used as one, or is refused. No file or folder is named `-`."""

import json
import os
import sys
import types
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from fleettrio.bench import BENCHMARKS
from fleettrio.bench.results import Row
from fleettrio.cli.bridge.main import cli as bridge
from fleettrio.cli.main import cli as fleettrio
from fleettrio.cli.main import run
from fleettrio.errors import USAGE, ConfigError
from fleettrio.identity.private_files import read_secret


@pytest.fixture(autouse=True)
def empty_folder(home, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.mark.parametrize(
    ("program", "line"),
    [
        (fleettrio, "files @last --to -"),
        (fleettrio, "bench plot --out -"),
        (fleettrio, "bench hop --profile=-"),
        (fleettrio, "join line --password-file -"),
        (bridge, "init --host near --root -"),
        (bridge, "export far --out -"),
        (bridge, "rendezvous --store -"),
    ],
)
def test_dash_is_refused_where_it_cannot_be_a_stream(program, line, tmp_path, capsys):
    assert (run(line.split(), program), list(tmp_path.iterdir())) == (USAGE, [])
    assert "./-" in capsys.readouterr().err


@pytest.fixture
def one_row(monkeypatch):
    rows = [Row(id="a", title="a", unit="ms", measured=1.0)]
    monkeypatch.setitem(sys.modules, "listed_benchmark", types.SimpleNamespace(measure=lambda _: iter(rows)))
    monkeypatch.setitem(BENCHMARKS, "micro", "listed_benchmark")


@pytest.mark.parametrize("name", ["-", "/dev/stdout"])
def test_benchmark_results_are_alone_on_standard_output(one_row, name, tmp_path, capfd):
    assert run(["bench", "micro", "--json", name]) == 0
    assert (len(json.loads(capfd.readouterr().out)["results"]), list(tmp_path.iterdir())) == (1, [])


def test_benchmark_results_reach_a_named_pipe(one_row, tmp_path):
    os.mkfifo(pipe := tmp_path / "pipe")
    with ThreadPoolExecutor() as pool:
        reading = pool.submit(pipe.read_bytes)
        assert run(["bench", "micro", "--json", str(pipe)]) == 0
        assert len(json.loads(reading.result())["results"]) == 1


def test_pipe_as_a_password_file_is_refused_under_the_name_that_was_given():
    reader, writer = os.pipe()
    with open(reader), open(writer), pytest.raises(ConfigError, match=f"/dev/fd/{reader}"):
        read_secret(Path(f"/dev/fd/{reader}"))
