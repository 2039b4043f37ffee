"""A batch stays in its project, can be abandoned, and passes off no old code or answer as new."""

import json

import pytest

from fleettrio.errors import FAILED, USAGE
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import attach, call, view, wait_state
from tests.support.e2e.teams import new_project, spawn_here, stop
from tests.support.repositories import Repo


def run(laptop, repo, to, lines, *options):
    (tasks := repo.folder.parent / "tasks.txt").write_text("\n".join(lines))
    done = laptop.cli("send", to, "--any", "--each", str(tasks), *options, cwd=repo.folder)
    return done, sorted(map(json.loads, done.text.splitlines()), key=lambda result: result["line"])


def ids_of(results):
    return [result["messages"][0]["msg_id"] for result in results]


def put_away(laptop, repo, agent):
    laptop.ok("stop", agent, "--keep", cwd=repo.folder)
    wait_until("it is away", lambda: laptop.agent(agent).status == "away")


@pytest.mark.release_variants
@pytest.mark.parametrize("address", ["group:{}", "{}@box"])
def test_a_stopped_teams_tasks_wait_for_their_own_project(laptop, repo, agent, name, tmp_path, address):
    to = address.format(name)
    lines = ["cat README.md", "cat ./README.md"]
    put_away(laptop, repo, agent)
    ids = ids_of(run(laptop, repo, to, lines, "--key", name, "--timeout", "0")[1])
    [queued] = stop(laptop, repo, agent, "--discard-ignored", "--json").json()["queued"]
    assert (queued["key"], queued["ids"]) == (name, [each[-8:] for each in ids])

    blog = new_project(tmp_path, "blog")
    spawn_here(laptop, blog, "--name", name, "--group", name)
    laptop.ok("send", to, "--any", "true", "--wait", cwd=blog.folder)
    assert {view(laptop, each).state for each in ids} == {"queued"}
    assert run(laptop, blog, to, lines, "--key", name)[0].code == USAGE
    assert run(laptop, repo, to, ["a later batch"])[0].code == FAILED
    assert stop(laptop, blog, agent, "--discard-ignored", "--json").json()["queued"] == []

    spawn_here(laptop, repo, "--name", name, "--group", name)
    done, results = run(laptop, Repo(tmp_path), to, lines, "--key", name)
    assert (done.code, ids_of(results)) == (0, ids)
    assert done.text.count((repo.folder / "README.md").read_text()) == 2


def test_json_lines_and_an_agents_tasks_stay_in_their_project_too(laptop, repo, agent, name):
    line = json.dumps({"to": f"group:{name}", "text": "true", "any": True}).encode()
    [first] = ids_of([laptop.ok("send", "--lines", given=line, cwd=repo.folder).json()])
    token = call(laptop, "attach", name=name, cwd=repo.cwd).token
    wait_until("its repository is known", lambda: laptop.agent(f"{name}@laptop").head)
    [second] = call(laptop, "send", token, to=[f"group:{name}"], body=b"true", any=True).messages
    root = repo.git("rev-list", "--max-parents=0", "HEAD")
    assert view(laptop, first).pool == second.pool == f"group:{name}#{root[:12]}"


def test_a_batch_is_cancelled_by_its_key(laptop, repo, agent, name):
    ids = ids_of(run(laptop, repo, agent, ["sleep 600", "echo 2", "echo 3"], "--key", name, "--timeout", "0")[1])
    wait_state(laptop, ids[0], "injected")
    assert laptop.cli("cancel", "--key", name, token=attach(laptop, name)).code == FAILED
    done = laptop.cli("cancel", "--key", name, "--json")
    assert (done.code, len(done.json()["cancelled"]), done.json()["started"]) == (FAILED, 2, [ids[0][-8:]])
    assert laptop.ok("cancel", "--key", name, "--interrupt", "--json").json()["cancelled"] == [ids[0][-8:]]
    assert [view(laptop, each).state for each in ids] == ["ended", "recalled", "recalled"]
    assert laptop.cli("cancel").code == laptop.cli("cancel", ids[0], "--key", name).code == USAGE


@pytest.mark.parametrize("is_edited", [False, True])
def test_a_finished_batch_is_continued_only_by_the_same_file(laptop, repo, agent, is_edited):
    put_away(laptop, repo, agent)
    [old] = ids_of(run(laptop, repo, agent, ["date"], "--timeout", "0")[1])
    laptop.ok("relaunch", agent)
    sent_at = wait_state(laptop, old, "answered").ts
    _, results = run(laptop, repo, agent, ["date", *["true"] * is_edited])
    assert (ids_of(results)[0] == old, results[0].get("earlier_ts")) == (
        (False, None) if is_edited else (True, sent_at)
    )


def test_a_member_that_lacks_the_senders_head_is_named(laptop, repo, agent, tree, name):
    tree.commit(1, "agent", a_txt="ahead")
    assert not call(laptop, "team", addresses=[agent], cwd=repo.cwd).warnings
    head = repo.commit(2, "user", b_txt="newer")
    put_away(laptop, repo, agent)
    assert head[:12] in run(laptop, repo, f"group:{name}", ["true"], "--timeout", "0")[0].err
    assert head[:12] in laptop.ok("relaunch", f"group:{name}", cwd=repo.folder).err
    assert head[:12] in laptop.ok("send", agent, "true", "--no-causal", cwd=repo.folder).err


@pytest.mark.parametrize("options", [(), ("--key", "k", "--rerun-failed")])
def test_an_endless_line_is_refused(laptop, options):
    assert laptop.cli("send", "human@box", "--each", "/dev/zero", *options).code == USAGE
