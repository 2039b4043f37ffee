"""A laptop that manages a box, and the repositories of their agents."""

import contextlib
import secrets
import sys

from fleettrio.testing.fleet import Fleet
from fleettrio.testing.waiting import wait_until
from tests.support.repositories import Repo

SCRIPT = f"sed -n 's/^│ //p' | (sh; echo done) | {sys.executable} -P -m fleettrio reply $FLEETTRIO_MSG_ID -"
PROFILE = f"""
[timers]
beat_s = 1
[[profile]]
name = "shell"
command = ["sh", "-c", "{SCRIPT}"]
runtime = "process"
roots = ["/"]
max = 40
"""
"""Its agents run each task as a shell script, and reply with its output."""


@contextlib.contextmanager
def team_fleet(broker, *others, more=PROFILE, **options):
    with Fleet(broker, "laptop", "box", *others, more=more, **options) as fleet:
        grant(fleet, "laptop", "manage:box", "spawn:shell")
        yield fleet


def grant(fleet, host, *grants):
    owner = next(iter(fleet))
    owner.ok("host", "grant", host, *grants)

    def revisions():
        return {each.fleet_rev for one in fleet if one.is_up for each in one.status().fleet.hosts if each.is_self}

    wait_until("every host has the grants", lambda: len(revisions()) == 1)


def new_project(folder, name="shop"):
    """Return a repository with a root commit of its own."""
    repo = Repo.new(folder / name, README_md=secrets.token_hex(8), src__app_py="v1\n")
    (repo.folder / ".gitignore").write_text("__pycache__/\n.env\nbuild/\n")
    repo.commit(-50, "lead")
    return repo


def spawn_here(laptop, repo, *options, profile="shell@box", token=None):
    """Spawn from the repository, and return the agents' addresses once the laptop lists them."""
    report = laptop.ok("spawn", profile, "--from-here", "--json", *options, cwd=repo.folder, token=token).json()
    addresses = [each["agent"] for each in report["agents"]]
    wait_until("the agents are listed", lambda: all(map(laptop.agent, addresses)))
    return addresses


def fetch(host, repo, *agents):
    return host.ok("fetch", *agents, "--json", cwd=repo.folder).json()["agents"]


def stop(host, repo, agent, *options):
    """Stop an agent, and return the command's outcome once the host no longer lists the agent."""
    done = host.ok("stop", agent, *options, cwd=repo.folder)
    wait_until("it is gone", lambda: not host.agent(agent))
    return done


def worktrees(host):
    return sorted((host.paths.state_dir / "worktrees").glob("*"))


def worktree_of(host, address):
    name = address.partition("@")[0]
    [folder] = (host.paths.state_dir / "worktrees").glob(f"{name}-{host.agent(f'{name}@{host.name}').gid[:8]}")
    return Repo(folder)
