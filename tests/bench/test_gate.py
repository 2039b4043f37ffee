"""The regression gate: bound checks, the bounds file and planted regressions."""

from __future__ import annotations

import pathlib
import shutil

import pytest

from fleettrio import _accel
from fleettrio.bench.gate import ENCODED_TWICE, Bound, GatesUnreadable, main, read_gates, violations
from fleettrio.bench.instructions import COUNTED, CountingFailed, count_all
from fleettrio.bench.patches import patched

ROOT = pathlib.Path(__file__).parents[2]


def test_violation_reports_value_and_bound() -> None:
    met = [Bound("encode, instructions", 90.0, 100.0, is_upper_bound=True), Bound("sending", 2.0, 1.5)]
    violated = [Bound("encode, instructions", 110.0, 100.0, is_upper_bound=True), Bound("sending", 1.0, 1.5)]
    assert violations(met) == []
    upper, lower = violations([*met, *violated])
    assert all(data in upper for data in ("encode, instructions", "110", "100"))
    assert all(data in lower for data in ("sending", "1.00", "1.50"))


def test_bounds_file_covers_exactly_the_counted_cases() -> None:
    gates = read_gates(ROOT / "benchmarks" / "gates.toml")
    assert set(gates.instructions) == set(COUNTED)
    assert set(gates.compiled) == set(COUNTED)
    assert set(gates.hop) == {"sending", "receiving"}


@pytest.mark.parametrize("content", ["", "python = 3", 'python = "3.11"\n[hop]\nsending = "fast"', "[[", "\x00"])
def test_unreadable_bounds_error_names_the_file(tmp_path: pathlib.Path, content: str) -> None:
    file = tmp_path / "gates.toml"
    file.write_text(content)
    with pytest.raises(GatesUnreadable, match=r"gates\.toml"):
        read_gates(file)
    with pytest.raises(GatesUnreadable, match="No such file"):
        read_gates(tmp_path / "none.toml")


def test_unknown_plant_is_a_usage_error(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as ended:
        main(["--plant", "slow"])
    assert ended.value.code == 2
    assert "invalid choice: 'slow'" in capsys.readouterr().err


def test_planted_regression_doubles_only_compiled_encoding(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    if shutil.which("valgrind") is None:  # only Debian's set-up installs it
        with pytest.raises(CountingFailed, match="valgrind"):
            count_all(["encode"])
        return
    is_pure = _accel.IMPLEMENTATION == "pure"
    before = count_all(["encode", "decode"], is_pure=is_pure)
    for name, value in patched(tmp_path, ENCODED_TWICE).items():
        monkeypatch.setenv(name, value)
    after = count_all(["encode", "decode"], is_pure=is_pure)
    assert (0.95 if is_pure else 1.8) < after["encode"] / before["encode"] < (1.05 if is_pure else 2.2)
    assert 0.95 < after["decode"] / before["decode"] < 1.05
