"""Small runs of the task benchmark, with and without Celery."""

import os
import subprocess
import sys

import pytest

from fleettrio._util.process_list import all_processes
from fleettrio.bench.benchmarks import tasks
from fleettrio.bench.host_pair import HostPair
from tests.support.mirror import mirror_variables

COMPARED = ("tasks.rate", "tasks.call", "tasks.rate.default", "tasks.rate.default.small")


@pytest.fixture(autouse=True)
def _two_workers(monkeypatch):
    monkeypatch.setattr(tasks, "_WORKERS", 2)


@pytest.fixture
def with_celery(monkeypatch, tmp_path):
    command = [sys.executable, "-m", "pip", "install", "--quiet", "--no-compile", f"--target={tmp_path}", "celery"]
    subprocess.run(command, env={**os.environ, **mirror_variables(conda=False)}, check=True)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))


@pytest.fixture
def without_celery(monkeypatch):
    monkeypatch.setitem(sys.modules, "celery", None)


def small_run(context):
    rows = {row.id: row for row in tasks.measure(context, tasks=30, large=150, small=4, calls=3)}
    assert rows.keys() == {*COMPARED, "tasks.cpu", "tasks.scaling", "tasks.memory"}
    assert all(row.measured for row in rows.values()), rows
    assert {name for name, row in rows.items() if row.goal} == {*COMPARED, "tasks.scaling", "tasks.memory"}
    return rows


@pytest.mark.real_exec
@pytest.mark.usefixtures("with_celery")
def test_tasks_are_compared_with_celery_and_its_workers_are_stopped(context, tmp_path):
    rows = small_run(context)
    assert all(rows[name].ratio for name in COMPARED), rows
    rate, call = rows["tasks.rate"], rows["tasks.call"]
    assert rate.ratio == pytest.approx(rate.measured / rate.peer)
    assert call.ratio == pytest.approx(call.peer / call.measured)
    assert rate.met == (rate.measured >= rate.peer)
    environments = [process.info["environ"] or {} for process in all_processes(["environ"])]
    assert not [each for each in environments if each.get("PYTHONPATH", "").endswith(str(tmp_path))]


@pytest.mark.usefixtures("without_celery")
def test_rows_say_how_to_get_celery(context):
    rows = small_run(context)
    for name in COMPARED:
        assert (rows[name].ratio, rows[name].met) == (None, None)
        assert "pip install celery" in rows[name].notes[0]
    assert rows["tasks.scaling"].ratio


@pytest.mark.usefixtures("without_celery")
@pytest.mark.parametrize("reply", ["m.text[1:]", "1 / 0"])
def test_wrong_or_failed_reply_gives_no_result(context, monkeypatch, reply):
    monkeypatch.setattr(tasks, "_WORKER", tasks._WORKER.replace("m.text", reply))
    with HostPair(context, agents=0) as pair:
        assert tasks.measure_batch(context, pair, 10).measured is None
