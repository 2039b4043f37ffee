import psutil
import pytest

from fleettrio._util.process_list import all_processes
from fleettrio.bench import sshd
from fleettrio.bench.benchmarks import ssh
from fleettrio.bench.context import Context
from fleettrio.bench.processes import MeasurementFailed


@pytest.mark.real_exec
def test_ssh_benchmark_has_every_result_and_leaves_no_process(monkeypatch):
    monkeypatch.setattr(ssh, "CALLS", 5)
    with Context(rounds=1) as context:
        here, there, *compared, used = ssh.measure(context, size_mib=1)
        left = [each for each in all_processes(["cmdline", "cwd"]) if str(context.folder) in str(each.info)]
        assert psutil.wait_procs(left, timeout=60)[1] == []
    assert [row.ratio > 0 for row in compared] == [True] * 3
    assert [here.met, there.met] == [True, True], (here, there)
    assert used.measured > 0


def test_a_missing_sshd_is_named_before_anything_starts(monkeypatch):
    monkeypatch.setattr(sshd.shutil, "which", lambda name, **_: None if name == "sshd" else name)
    with Context(rounds=1) as context, pytest.raises(MeasurementFailed, match="`sshd`") as failed:
        next(ssh.measure(context))
    assert "openssh-server" in failed.value.hint
