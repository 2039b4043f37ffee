"""Projects and work cross a link that fails, and stay within their limits."""

import os

import pytest

from fleettrio.errors import FAILED, USAGE
from fleettrio.testing.proxy import Proxy
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.teams import PROFILE, spawn_here, team_fleet, worktree_of, worktrees

LIMITS = "[files]\nmessage_bytes = 4000000\n[limits]\nbody_bytes = 32768\n"


@pytest.fixture(scope="module")
def proxy(broker):
    with Proxy(broker.port) as proxy:
        yield proxy


@pytest.fixture(scope="module")
def fleet(broker, proxy):
    with team_fleet(broker, more=LIMITS + PROFILE, port=proxy.port) as fleet:
        yield fleet


def cut_while(proxy, command, has_begun):
    """Cut every connection once the command has begun its transfer, and return its exit code."""
    proxy.throttle(up=1e6, down=1e6)
    process = command()
    wait_until("the transfer has begun", has_begun)
    assert process.poll() is None
    proxy.cut()
    proxy.throttle()
    proxy.forward()
    print(process.communicate(timeout=120))
    return process.returncode


def test_both_transfers_outlast_a_cut_link(proxy, laptop, box, repo):
    (repo.folder / "large").write_bytes(sent := os.urandom(3_000_000))
    command = ("spawn", "shell@box", "--from-here", "--name", "cut")
    code = cut_while(
        proxy, lambda: laptop.popen(*command, cwd=repo.folder), lambda: any(box.paths.packs_dir.glob("in/*"))
    )
    assert code == 0
    tree = worktree_of(box, "cut")
    assert (tree.folder / "large").read_bytes() == sent

    (tree.folder / "large").write_bytes(os.urandom(500_000))
    wait_until("it is listed", lambda: laptop.agent("cut@box"))
    command = ("fetch", "cut@box")
    code = cut_while(
        proxy, lambda: laptop.popen(*command, cwd=repo.folder), lambda: any(box.paths.packs_dir.glob("out/*"))
    )
    assert code == 0
    assert repo.git("rev-parse", "fleet/box/cut:large") == tree.git("hash-object", "large")
    assert not any(box.paths.packs_dir.glob("*/*"))


def test_a_fetch_that_is_killed_leaves_the_work_unfetched(proxy, laptop, box, repo):
    [agent] = spawn_here(laptop, repo, "--name", "killed")
    tree = worktree_of(box, agent)
    (tree.folder / "large").write_bytes(os.urandom(3_000_000))
    proxy.throttle(up=1e6, down=1e6)
    with laptop.popen("fetch", agent, cwd=repo.folder) as process:
        wait_until("the transfer has begun", lambda: any(box.paths.packs_dir.glob("out/*")))
        process.kill()
    proxy.throttle()
    laptop.ok("stop", agent)
    assert (tree.folder / "large").exists()
    assert not repo.git("branch", "--list", "fleet/*")


def test_past_the_limit_nothing_starts_and_nothing_is_removed(laptop, box, repo):
    [agent] = spawn_here(laptop, repo, "--name", "large")
    tree, before = worktree_of(box, agent), worktrees(box)
    for each in (repo, tree):
        (each.folder / "large").write_bytes(os.urandom(4_100_000))
    refused = laptop.cli("spawn", "shell@box", "--from-here", cwd=repo.folder)
    assert refused.code == USAGE
    assert "--cwd" in refused.err
    done = laptop.cli("fetch", agent, "--json", cwd=repo.folder)
    assert (done.code, done.json()["agents"][0]["reason"]) == (FAILED, "files-oversize")
    laptop.ok("stop", agent)
    assert worktrees(box) == before
