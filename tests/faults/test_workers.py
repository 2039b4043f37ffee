"""Kill a daemon or a worker in the middle of a batch, while each worker holds several tasks."""

import collections
import concurrent.futures
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from fleettrio import connect
from fleettrio._util.observe import FAILPOINT_EXIT
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.settling import settle
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import attach

PROGRAM = Path(__file__).with_name("serving_program.py")
ROOM, TASKS, LIMIT_S = 16, 100, 120


class Crew:
    """Two workers on beta, for the tasks of the operator on alpha."""

    def __init__(self, fleet, log):
        self.fleet, self.alpha, self.beta, self._log = fleet, fleet["alpha"], fleet["beta"], log
        self._tokens = {name: attach(self.beta, name, takes="pull", role="pool") for name in ("first", "second")}
        self.workers = {}

    def start_worker(self, name):
        env = {**self.beta.env, "FLEETTRIO_TOKEN": self._tokens[name]}
        self.workers[name] = subprocess.Popen([sys.executable, PROGRAM, self._log], env=env)

    def wait_for_room(self):
        def has_room():
            views = [host.agent(f"{name}@beta") for host in (self.beta, self.alpha) for name in self._tokens]
            return all(view and view.room == ROOM for view in views)

        wait_until("both hosts know the workers' room", has_room)

    def run(self, bodies, meanwhile):
        """Run a batch, check its replies, and return how often each task was started."""
        self.wait_for_room()
        self._log.write_text("")
        client = connect(home=self.alpha.env["FLEETTRIO_HOME"], token=self.alpha.operator_token, reconnect_s=LIMIT_S)
        with concurrent.futures.ThreadPoolExecutor(1) as thread, client:
            replies = thread.submit(lambda: [one.text for one in client.map("role:pool", bodies, any=True)])
            meanwhile()
            assert replies.result(LIMIT_S) == [body.upper() for body in bodies]
        settle(self.fleet)
        self.beta.stop()
        doubled = self.beta.rows("SELECT re FROM outbox WHERE kind = 'REPLY' GROUP BY re HAVING count(*) > 1")
        self.beta.up()
        assert doubled == []
        return collections.Counter(self._log.read_text().splitlines())


@pytest.fixture(scope="module")
def crew(broker, tmp_path_factory):
    with Fleet(broker, "alpha", "beta") as fleet:
        crew = Crew(fleet, tmp_path_factory.mktemp("workers") / "started")
        try:
            crew.start_worker("first")
            crew.start_worker("second")
            crew.wait_for_room()
            yield crew
        finally:
            for worker in crew.workers.values():
                worker.kill()
                worker.wait()


HANDED_OUT = "SELECT 1 FROM outbox WHERE pool <> '' AND to_host = 'beta' AND state IN ('accepted', 'confirmed')"
# Fail point → (the host that it kills, a query for what that leaves in its store, the least number of rows).
POINTS = {
    "W1-offered:20": ("beta", "SELECT 1 FROM ledger WHERE state = 'offered'", 1),
    "W2-result-stored:20": ("beta", "SELECT 1 FROM outbox WHERE kind = 'REPLY' AND owes = 'words'", 1),
    "S1-recorded": ("alpha", HANDED_OUT, 3),
    "S2-written:5": ("alpha", HANDED_OUT, 3),
}


@pytest.mark.release_variants
@pytest.mark.parametrize("point", POINTS)
def test_each_task_runs_once_and_is_answered_although_a_daemon_crashes(crew, point):
    name, query, count = POINTS[point]
    host, bodies = crew.fleet[name], [f"task {number} of {point}" for number in range(TASKS)]
    host.stop()
    host.up({"FLEETTRIO_FAILPOINT": point})

    def restart():
        assert host.wait_end() == FAILPOINT_EXIT
        left = host.rows(query)
        host.up()
        assert len(left) >= count

    assert crew.run(bodies, restart) == dict.fromkeys(bodies, 1)


@pytest.mark.release
def test_tasks_of_a_killed_worker_are_answered_once_it_is_started_again(crew):
    bodies = [f"task {number}" for number in range(TASKS)]
    bodies.insert(TASKS // 2, "fatal")

    def restart():
        (name,) = wait_until("a worker has died", lambda: [name for name, one in crew.workers.items() if one.poll()])
        assert crew.workers[name].returncode == -signal.SIGKILL
        crew.start_worker(name)

    started = crew.run(bodies, restart)
    assert (started.keys(), started["fatal"], max(started.values())) == (set(bodies), 2, 2)
    assert started.total() <= len(bodies) + ROOM
