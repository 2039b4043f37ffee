"""`send --each` across restarts and crashes of the daemon."""

import pytest

from fleettrio._util.observe import FAILPOINT_EXIT, FAILPOINT_VARIABLE
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import end_process
from fleettrio.testing.waiting import BOUND_S, wait_until
from tests.support.e2e.batches import Job, results
from tests.support.e2e.calls import inbox
from tests.support.e2e.responders import new_agent, responding


@pytest.fixture
def job(fleet, tmp_path):
    return Job(fleet, tmp_path)


@pytest.fixture
def solo():
    with Fleet(None, "solo") as standalone:
        yield standalone["solo"]


def test_batch_says_that_it_waits_for_its_daemon_and_outlasts_a_weekend(solo, tmp_path):
    (tasks := tmp_path / "tasks").write_text("a\nb\nc\n")
    name, worker = new_agent(solo)
    lead = new_agent(solo)[1]
    with solo.popen("send", name, "--any", "--each", str(tasks), token=lead) as batch:
        try:
            wait_until("all are sent", lambda: len(inbox(solo, lead, sent=True)) == 3)
            solo.stop()
            assert any(b"daemon" in line for line in batch.stderr)
            solo.up({"FLEETTRIO_CLOCK_OFFSET_MS": str(3 * 86_400_000)})
            with responding(solo, worker):
                assert (results(batch.stdout.read()), batch.wait(BOUND_S)) == ({1: "A", 2: "B", 3: "C"}, 0)
        finally:
            end_process(batch)


@pytest.mark.release_variants
@pytest.mark.parametrize("crash", ["", "S1-recorded"])
def test_concurrent_reruns_send_each_line_once(job, crash):
    job.command = ("send", job.name, "--each", str(job.file), "--key", "k")
    assert job.run("a\nb\nc", "--expires", "0.2").code == 4
    if crash:
        job.alpha.stop()
        job.alpha.up({FAILPOINT_VARIABLE: crash})
    with job.working() as received, job.running("--rerun-failed") as one:
        if crash:  # a command that starts without a daemon would exit
            assert job.alpha.wait_end() == FAILPOINT_EXIT
            job.alpha.up()
        with job.running("--rerun-failed") as other:
            for batch in (one, other):
                assert (results(batch.stdout.read()), batch.wait(BOUND_S)) == ({1: "A", 2: "B", 3: "C"}, 0)
    assert (sorted(received.values()), len(job.sent())) == (["a", "b", "c"], 6)
