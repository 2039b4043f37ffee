"""The regression gate: its bounds, the repeatability of its counts and the planted regressions."""

import pathlib
import shutil

import msgspec
import pytest

from benchmarks.gate.bounds import Bound, GatesUnreadable, compare, read_gates, update
from benchmarks.gate.cachegrind import CountingFailed
from benchmarks.gate.check import main, report
from benchmarks.gate.instructions import COUNTED, count_all
from benchmarks.gate.plants import PLANTS
from benchmarks.gate.reference import count_references
from benchmarks.gate.scenarios import SCENARIOS
from benchmarks.gate.start_up import COMMANDS, count_commands
from benchmarks.gate.workloads import WORKLOADS, count_messages
from fleettrio import _accel
from fleettrio.bench.context import Context
from fleettrio.bench.patches import patched

BOUNDS = pathlib.Path(__file__).parents[2] / "benchmarks" / "gates.toml"
COUNTS = {
    "reference": {"imports": 1000, "work": 2000},
    "micro": {"encode": 5000},
    "compiled": {"encode": 20},
    "hop": {"instructions": 1_000_000, "commits": 0.0625},
    "start-up": {"send": 90_000_000},
}


@pytest.fixture
def folder():
    with Context() as context:
        yield context.folder


@pytest.fixture
def gates(tmp_path):
    """The bounds that `update` derives from `COUNTS`."""
    file = pathlib.Path(shutil.copy(BOUNDS, tmp_path))
    update(file, COUNTS)
    return read_gates(file)


def costlier(factor):
    """Return `COUNTS` with each cost multiplied by `factor`."""
    factors = {"reference": 1, "compiled": 1 / factor}
    return {
        table: {name: count * factors.get(table, factor) for name, count in found.items()}
        for table, found in COUNTS.items()
    }


def verdicts(gates, counts):
    return {(bound.is_met, bound.is_loose) for bound in compare(gates, counts)}


@pytest.mark.parametrize(
    ("factor", "verdict", "code"),
    [(1, (True, False), 0), (1.07, (True, False), 0), (1.3, (False, False), 3), (0.8, (True, True), 0)],
)
def test_derived_bounds_allow_noise_catch_30_percent_and_become_loose(gates, factor, verdict, code):
    assert verdicts(gates, costlier(factor)) == {verdict}
    assert report(compare(gates, costlier(factor))) == code


def test_instructions_of_messages_and_commands_are_scaled_to_the_build(gates):
    usual = {bound.name: bound.limit for bound in compare(gates, COUNTS)}
    faster = compare(gates, {**COUNTS, "reference": {"imports": 800, "work": 1800}})
    assert {bound.name: round(bound.limit / usual[bound.name], 2) for bound in faster} == {
        "micro: encode": 1,
        "compiled: encode": 1,
        "hop: instructions": 0.9,
        "hop: commits": 1,
        "start-up: send": 0.8,
    }


@pytest.mark.parametrize("other", [{"python": "2.7"}, {"machine": "vax"}])
def test_instructions_are_not_enforced_on_another_platform(gates, other):
    bounds = compare(msgspec.structs.replace(gates, **other), costlier(2))
    assert [bound.name for bound in bounds if not bound.is_met or bound.is_loose] == ["hop: commits"]


def test_a_bound_of_zero_allows_nothing_and_is_not_loose():
    assert (Bound("local", 0, 0).is_met, Bound("local", 0, 0).is_loose) == (True, False)
    assert not Bound("local", 0.01, 0).is_met


def test_report_names_violated_and_loose_bounds(capsys):
    assert report([Bound("over", 110, 100), Bound("slack", 50, 70), Bound("tight", 95, 100)]) == 3
    errors = capsys.readouterr().err
    assert [data in errors for data in ("over", "110", "100", "slack", "tight ")] == [True, True, True, True, False]


def test_a_count_without_a_bound_is_an_error(gates):
    with pytest.raises(GatesUnreadable, match="hop: fsyncs"):
        list(compare(gates, {"hop": {"fsyncs": 1}}))


def test_bounds_file_covers_exactly_the_counted_cases():
    bounds = read_gates(BOUNDS).bounds
    assert set(bounds) == {"micro", "compiled", "start-up", "growth", *WORKLOADS}
    assert set(bounds["micro"]) == set(bounds["compiled"]) == set(COUNTED)
    assert set(bounds["start-up"]) == set(COMMANDS)
    assert {name.partition("-")[0] for name in bounds["growth"]} == {name.partition("-")[0] for name in SCENARIOS}
    assert all(plant.name in bounds[plant.table] for plant in PLANTS.values())


@pytest.mark.parametrize("content", [b"", b"python = 3", b"[[", b"\x00", b"\xff"])
def test_unreadable_bounds_error_names_the_file(tmp_path, content):
    file = tmp_path / "gates.toml"
    file.write_bytes(content)
    with pytest.raises(GatesUnreadable, match=r"gates\.toml"):
        read_gates(file)
    with pytest.raises(GatesUnreadable, match="No such file"):
        read_gates(tmp_path / "none.toml")


@pytest.mark.parametrize("arguments", [["--plant", "slow"], ["--plant", "hop", "--update"]])
def test_invalid_options_are_a_usage_error(arguments):
    with pytest.raises(SystemExit) as ended:
        main(arguments)
    assert ended.value.code == 2


@pytest.mark.release
def test_message_counts_repeat_and_show_planted_rows(folder):
    first, second = (count_messages(folder, WORKLOADS, {}, under_valgrind=False) for _ in range(2))
    for name in WORKLOADS:
        assert second[name] == pytest.approx(first[name], rel=0.02)
    hop = first["hop"]
    assert hop["publishes"] == 2 / 64, "one bundle and its receipt"
    assert min(hop["written"], hop["published"]) > 1024
    assert first["round-trip"]["commits"] >= 4
    assert 4 <= first["call"]["commits"] < 4.5
    assert min(hop["seals"], hop["opens"], first["round-trip"]["seals"] / 2) >= 1, "the messages are encrypted"
    assert first["heartbeat"]["publishes"] == pytest.approx(1, abs=0.02)
    assert first["heartbeat"]["commits"] < 0.3
    env = patched(folder, PLANTS["store"].code(folder, hop))
    planted = count_messages(folder, ["hop"], env, under_valgrind=False)["hop"]
    assert planted["rows"] / hop["rows"] == pytest.approx(1.3, abs=0.05)


KEY_PER_MESSAGE = "from fleettrio.wire import sealing; sealing.KEY_LIFETIME_S = 0"


@pytest.mark.release
def test_stored_heartbeats_extra_sealing_and_unbatched_tasks_exceed_their_bounds(folder):
    plants = [PLANTS[name] for name in ("call", "heartbeat", "seal", "task")]
    code = "".join(plant.code(None, {}) for plant in plants) + KEY_PER_MESSAGE
    counts = count_messages(folder, ["hop", "heartbeat", "task", "call"], patched(folder, code), under_valgrind=False)
    exceeded = {bound.name for bound in compare(read_gates(BOUNDS), counts) if not bound.is_met}
    assert exceeded >= {"hop: keys", *(f"{plant.table}: {plant.name}" for plant in plants)}


@pytest.mark.release
def test_a_planted_regression_of_list_exceeds_its_bound(folder):
    if shutil.which("valgrind") is None:  # only Debian's set-up installs it
        with pytest.raises(CountingFailed, match="valgrind"):
            count_commands(folder, ["list"], {})
        return
    usual = count_commands(folder, ["list"], {})
    planted = count_commands(folder, ["list"], patched(folder, PLANTS["list"].code(folder, usual)))
    assert planted["list"] / usual["list"] == pytest.approx(1.3, abs=0.05)
    gates, reference = read_gates(BOUNDS), count_references(folder)
    before, after = (next(compare(gates, {"reference": reference, "start-up": each})) for each in (usual, planted))
    assert (before.is_met, after.is_met) == (True, after.limit is None)  # there is no limit on another platform


def test_a_daemon_that_exits_fails_the_count(folder):
    with pytest.raises(CountingFailed, match="planted"):
        count_messages(folder, ["hop"], patched(folder, "raise OSError('planted')"), under_valgrind=False)


def test_missing_valgrind_is_an_error(folder, monkeypatch):
    monkeypatch.setenv("PATH", str(folder))
    with pytest.raises(CountingFailed, match="valgrind"):
        count_commands(folder, ["hook"], {})


@pytest.mark.release
def test_planted_regression_doubles_only_compiled_encoding(folder):
    if shutil.which("valgrind") is None:  # only Debian's set-up installs it
        with pytest.raises(CountingFailed, match="valgrind"):
            count_all(["encode"])
        return
    is_pure = _accel.IMPLEMENTATION == "pure"
    before = count_all(["encode", "decode"], is_pure=is_pure)
    after = count_all(["encode", "decode"], patched(folder, PLANTS["fast"].code(folder, {})), is_pure=is_pure)
    assert (0.95 if is_pure else 1.8) < after["encode"] / before["encode"] < (1.05 if is_pure else 2.2)
    assert 0.95 < after["decode"] / before["decode"] < 1.05
