"""Groups, projects and the rights over another host's agents."""

import secrets

import pytest

from fleettrio.client.errors import CallFailed
from fleettrio.errors import FAILED, USAGE
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import attach, call, send, wait_state
from tests.support.e2e.mcp_clients import raw_mcp_client
from tests.support.e2e.teams import grant, new_project, spawn_here, team_fleet, worktree_of


@pytest.fixture(scope="module")
def fleet(broker):
    with team_fleet(broker, "guest") as fleet:
        yield fleet


@pytest.fixture
def group():
    return f"g{secrets.token_hex(3)}"


def outcomes(done):
    return {each["agent"]: (each["outcome"], each["reason"]) for each in done.json()["agents"]}


def listed(host, address):
    return next(each for each in host.ok("list", "--json").json()["agents"] if each["address"] == address)


def test_stopping_a_group_skips_what_is_busy_or_not_ones_own(laptop, box, repo, group, tmp_path):
    idle, busy = spawn_here(laptop, repo, "--name", group, "--count", "2", "--group", group)
    [elsewhere] = spawn_here(laptop, new_project(tmp_path, "blog"), "--name", f"{group}-b", "--group", group)
    [theirs] = spawn_here(box, repo, "--name", f"{group}-c", "--group", group, profile="shell")
    wait_until("the laptop lists it", lambda: laptop.agent(theirs))
    task = send(laptop, busy, f"until [ -e {tmp_path}/go ]; do sleep 0.1; done; echo done")
    wait_until("it works", lambda: box.agent(busy).status == "working")
    skipped = {
        busy: ("skipped", "open-tasks"),
        elsewhere: ("skipped", "other-project"),
        theirs: ("skipped", "other-spawner"),
    }
    for options, outcome in ((["--keep"], "kept"), ([], "stopped")):
        done = laptop.cli("stop", f"group:{group}", "--json", *options, cwd=repo.folder)
        assert (done.code, outcomes(done)) == (FAILED, {idle: (outcome, ""), **skipped})
    (tmp_path / "go").touch()
    wait_state(laptop, task.msg_id, "answered")
    assert set(outcomes(laptop.ok("stop", busy, elsewhere, theirs, "--json")).values()) == {("stopped", "")}


def test_a_kept_agent_keeps_its_inbox_and_worktree(laptop, box, repo, group):
    [agent] = spawn_here(laptop, repo, "--name", group, "--group", group)
    worktree_of(box, agent).write(1, a_txt="draft")
    laptop.ok("stop", agent, "--keep")
    assert box.agent(agent).status == "away"
    task = send(laptop, agent, "cat a.txt")
    assert laptop.ok("fetch", agent, "--json", cwd=repo.folder).json()["agents"][0]["has_uncommitted"]
    assert laptop.ok("relaunch", f"group:{group}", "--json").json()["agents"][0]["name"] == agent
    assert "draft" in laptop.ok("wait", task.msg_id).text


def test_a_count_says_which_agents_failed(laptop, box, group):
    box.ok("spawn", "shell", "--name", f"{group}-2")
    done = laptop.cli("spawn", "shell@box", "--name", group, "--count", "3", "--json")
    assert done.code == FAILED
    assert [outcome for outcome, _ in outcomes(done).values()] == ["ready", "failed", "ready"]


def test_only_a_host_that_may_peek_sees_projects_and_tasks(fleet, laptop, box, repo, group, tmp_path):
    [agent] = spawn_here(laptop, repo, "--name", group)
    task = send(laptop, agent, f"until [ -e {tmp_path}/go ]; do sleep 0.1; done")
    place = wait_until("the task is listed", lambda: (found := listed(laptop, agent))["task"] and found)
    branch = worktree_of(box, agent).git("branch", "--show-current")
    assert (place["project"], place["branch"], place["task"]["msg_id"]) == ("shop", branch, task.msg_id)
    peeked = laptop.ok("peek", agent, "--json").json()
    assert (peeked["project"], peeked["branch"]) == ("shop", branch)
    wait_until("the guest lists it", lambda: fleet["guest"].agent(agent))
    hidden = listed(fleet["guest"], agent)
    assert (hidden["project"], hidden["branch"], hidden["task"]) == ("", "", None)
    (tmp_path / "go").touch()


def test_same_project_keeps_a_task_in_its_repository(laptop, repo, group, tmp_path):
    blog = new_project(tmp_path, "blog")
    [ours] = spawn_here(laptop, repo, "--name", f"{group}-a", "--group", group)
    [other] = spawn_here(laptop, blog, "--name", f"{group}-b", "--group", group)
    (tasks := tmp_path / "tasks.txt").write_text("".join(f"cat README.md # {number}\n" for number in range(4)))
    batch = laptop.ok("send", f"group:{group}", "--any", "--same-project", "--each", str(tasks), cwd=repo.folder)
    assert batch.text.count((repo.folder / "README.md").read_text()) == 4
    assert ours in laptop.ok("send", f"group:{group}", "--same-project", "true", "--json", cwd=repo.folder).text

    def warnings(to):
        return call(laptop, "send", to=[to], body=b"true", cwd=repo.cwd, any=":" in to, same_project=False).warnings

    assert [len(warnings(to)) for to in (f"group:{group}", f"{group}-b", other, f"{group}-a")] == [1, 1, 0, 0]
    third = new_project(tmp_path, "docs")
    assert laptop.cli("send", f"group:{group}", "--any", "--same-project", "true", cwd=third.folder).code == FAILED
    assert laptop.cli("send", f"group:{group}", "--any", "--same-project", "true", cwd=tmp_path).code == USAGE


def test_earlier_grants_give_none_of_the_new_rights(fleet, laptop, box, repo, group):
    guest = fleet["guest"]
    [agent] = spawn_here(laptop, repo, "--name", group)
    grant(fleet, "box", "own")
    grant(fleet, "guest", "own", "peek", "approve", "stop", "spawn:shell")
    wait_until("the guest lists it", lambda: guest.agent(agent))
    projects = sorted(box.paths.projects_dir.iterdir())
    for command in (
        ("spawn", "shell@box", "--from-here"),
        ("fetch", agent),
        ("stop", agent, "--keep"),
        ("stop", agent, "--discard-ignored"),
        ("relaunch", agent),
    ):
        assert guest.cli(*command, cwd=repo.folder).code == FAILED, command
    start = {"project": repo.git("rev-list", "--max-parents=0", "HEAD"), "commit": repo.head}
    refused = call(guest, "spawn", profile="shell", host="box", start=start).message
    assert "not-authorised" in wait_state(guest, refused.msg_id, "failed").reason
    assert (box.agent(agent).status, sorted(box.paths.projects_dir.iterdir())) == ("idle", projects)

    guest.ok("spawn", "shell@box", "--name", f"{group}-g", "--cwd", repo.cwd, "--worktree")
    wait_until("the guest lists its own", lambda: guest.agent(f"{group}-g@box"))
    guest.ok("fetch", f"{group}-g@box", cwd=repo.folder)
    grant(fleet, "box", "own", "--remove")
    grant(fleet, "guest", "own", "peek", "approve", "stop", "spawn:shell", "--remove")
    assert guest.cli("fetch", f"{group}-g@box", cwd=repo.folder).code == FAILED


def test_a_lead_does_the_job_through_its_tools_but_reads_no_other_work(laptop, box, repo, group):
    [other] = spawn_here(laptop, repo, "--name", f"{group}-o")
    token = call(laptop, "attach", name=f"{group}-lead", role="lead", cwd=repo.cwd).token
    with raw_mcp_client(laptop, token, cwd=repo.folder) as mcp:
        mcp.initialize()
        spawned = mcp.call("fleet_spawn", profile="shell", host="box", name=group, from_here=True, groups=[group])
        assert not spawned["isError"], spawned
        commit = (tree := worktree_of(box, group)).commit(1, "agent", a_txt="work")
        wait_until("it is listed", lambda: laptop.agent(f"{group}@box"))
        own, refused = mcp.call("fleet_fetch", agents=[f"group:{group}", other])["structuredContent"]["agents"]
        assert (own["commit"], refused["reason"]) == (commit, "not-a-person")
        laptop.ok("stop", f"{group}@box", "--keep")
        wait_until("it is away", lambda: laptop.agent(f"{group}@box").status == "away")
        task = send(laptop, f"group:{group}", token=token, any=True)
        stopped = mcp.call("fleet_stop", target=f"group:{group}")
        assert (stopped["isError"], stopped["structuredContent"]["queued"]) == (False, [task.short])
    assert repo.git("rev-parse", f"fleet/box/{group}") == commit
    assert not tree.folder.exists()


def test_a_worker_cannot_send_a_project(laptop, repo, group):
    token = attach(laptop, group, role="worker")
    with pytest.raises(CallFailed) as refused:
        call(laptop, "project.offer", token, host="box", profile="shell", project=repo.head, name="a", commits=[])
    assert refused.value.reason == "not-allowed"
