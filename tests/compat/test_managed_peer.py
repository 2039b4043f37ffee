"""Teams, attempts, fresh tasks, erasing and attention work in both directions with a host of the latest release."""

import pytest

from fleettrio.errors import FAILED
from fleettrio.testing.waiting import wait_until
from tests.compat.releases import mixed_fleet
from tests.support.e2e.calls import attach, call, send, take_ids, view, wait_injected, wait_state
from tests.support.e2e.following import acknowledged_task, waited
from tests.support.e2e.teams import PROFILE, grant, new_project, spawn_here, worktree_of, worktrees


@pytest.fixture(scope="module")
def fleet(broker, released):
    with mixed_fleet(broker, released, more=PROFILE) as fleet:
        grant(fleet, "alpha", "manage:beta", "spawn:shell")
        grant(fleet, "beta", "manage:alpha", "spawn:shell")
        yield fleet


@pytest.fixture(params=[("alpha", "beta"), ("beta", "alpha")], ids=["new to old", "old to new"])
def pair(fleet, request):
    return [fleet[name] for name in request.param]


def test_an_agent_starts_from_a_project_and_its_work_comes_back(pair, tmp_path):
    near, far = pair
    repo = new_project(tmp_path)
    (agent,) = spawn_here(near, repo, profile=f"shell@{far.name}")
    worktree_of(far, agent).write(1, a_txt="draft")
    (fetched,) = near.ok("fetch", agent, "--json", cwd=repo.folder).json()["agents"]
    assert repo.git("show", f"{fetched['branch']}:a.txt") == "draft"
    near.ok("stop", agent, cwd=repo.folder)
    assert worktrees(far) == []


def test_a_failed_attempt_is_repeated(pair):
    near, far = pair
    first = attach(far, "first", role=far.name)
    task = send(near, f"role:{far.name}", any=True, attempts=2).msg_id
    assert take_ids(far, first) == [task]
    second = attach(far, "second", role=far.name)
    call(far, "reply", first, re=task, body=b"no disk", failed=True)
    assert take_ids(far, second) == [task]
    call(far, "reply", second, re=task, body=b"done")
    assert wait_state(near, task, "answered").recipient == f"second@{far.name}"


def test_a_failure_after_the_acknowledgement_ends_the_wait(pair):
    near, far = pair
    task, token = acknowledged_task(near, far, "fails")
    assert call(far, "reply", token, re=task, body=b"no disk", failed=True).warnings == []
    assert waited(near, task) == (FAILED, "worker-failed", [])


def test_a_fresh_task_is_delivered(pair):
    near, far = pair
    attach(far, "job", command=["cat"])
    wait_injected(near, send(near, f"job@{far.name}", fresh=True).msg_id)


def test_an_erasure_is_confirmed(pair):
    near, far = pair
    task, _ = acknowledged_task(near, far, "reader")
    call(near, "erase", id=task)
    wait_until("both have erased it", lambda: [host.state for host in view(near, task).erased] == ["erased"] * 2)


def test_the_operators_messages_are_read_from_the_other_host(pair):
    near, far = pair
    note = send(far, f"human@{far.name}", token=attach(far, "writer")).msg_id
    taken = near.ok("inbox", "--take", "--host", far.name, "--json").json()["messages"]
    assert note in [message["msg_id"] for message in taken]
