"""Stories about spawning an agent, detecting changes to its code, and stopping it."""

from fleettrio.demo.lead import Lead, StoryFailed
from fleettrio.demo.repository import Repository
from fleettrio.demo.stage import CODER, LEAD, PROJECT_FILE
from fleettrio.demo.stories.common import (
    REPLY_TIMEOUT_S,
    SYNC_TIMEOUT_S,
    TURN_TIMEOUT_S,
    agent,
    expect_equal,
    expect_failure,
    gid_of,
    report_reply,
)


def spawned(lead: Lead) -> None:
    """Spawn: the lead starts a coder on beta, in its own git worktree"""
    stage = lead.stage
    outside = stage.alpha.cli("spawn", "coder@beta", "--cwd", "/", "--json", token=stage.lead_token)
    expect_failure(outside, "spawn: cwd")
    stage.narrator.passed("beta refused to start an agent outside the directories that its profile allows")
    body = b"You work on the project. How many bytes is this?\n"
    with stage.narrator.progress(f"starting {CODER}"):
        task = lead.spawn(body, "coder@beta", "--name", "coder", "--worktree")
    found = stage.narrator.until(f"alpha to see {CODER}", lambda: agent(stage.alpha, CODER), SYNC_TIMEOUT_S)
    stage.narrator.passed(f"{CODER} started from a profile that alpha may use, and is {found['status']}")
    tree = _worktree(lead)
    stage.narrator.passed(f"{CODER} has its own worktree, on branch {tree.git('branch', '--show-current')}")
    reply = lead.collect([task], REPLY_TIMEOUT_S)[task.msg_id]
    report_reply(lead, task, lead.check(task, reply))


def drift(lead: Lead) -> None:
    """Drift: a file changes while a task about it is queued, and both agents are warned"""
    stage = lead.stage
    coder, tree = stage.logs[CODER], _worktree(lead)
    coder.hold()
    first = lead.send("task to keep the coder busy", b"Think about retries.\n", CODER)
    stage.narrator.until(f"{CODER} to start work", lambda: coder.find("read", first.short), TURN_TIMEOUT_S)
    body = f"Set TRIES in {PROJECT_FILE} to 5.\n".encode()
    second = lead.send("task about a file", body, CODER, "--path", PROJECT_FILE, cwd=stage.project.folder)
    stage.narrator.say(f"{LEAD} sent {stage.narrator.id(second.short)} about {PROJECT_FILE} while {CODER} was busy")
    tree.commit("mallory", PROJECT_FILE, "TRIES = 4\n")
    stage.narrator.say(f"meanwhile, mallory committed a change to {PROJECT_FILE} in the coder's worktree")
    coder.release()
    turn = stage.narrator.until("the task to be delivered", lambda: coder.find("turn", second.short), TURN_TIMEOUT_S)
    warning = " ".join(turn["stale"])
    if PROJECT_FILE not in warning or "mallory" not in warning:
        raise StoryFailed(f"the coder was not warned about the change: {warning!r}")
    stage.narrator.passed(f"{CODER} received the task with a warning: {warning}")
    shown = stage.narrator.until(f"{LEAD} to be warned", lambda: lead.show(second.msg_id)["stale"], SYNC_TIMEOUT_S)
    expect_equal("warning in `fleettrio show`", " ".join(shown.split()), warning)
    stage.narrator.passed(f"{LEAD} sees the same warning in `fleettrio show`")
    replies = lead.collect([first, second], REPLY_TIMEOUT_S)
    for task in (first, second):
        report_reply(lead, task, lead.check(task, replies[task.msg_id]))


def stopped(lead: Lead) -> None:
    """Stop: the lead stops the coder, whose commits stay on its branch"""
    stage = lead.stage
    branch = _worktree(lead).git("branch", "--show-current")
    lead.call("stop", CODER, "--reason", "the demo is over")
    stage.narrator.until(f"{CODER} to leave the roster", lambda: agent(stage.alpha, CODER) is None, SYNC_TIMEOUT_S)
    expect_equal("remaining worktrees", len(stage.clone.git("worktree", "list").splitlines()), 1)
    expect_equal("author of the last commit", stage.clone.git("log", "-1", "--format=%an", branch), "mallory")
    stage.narrator.passed(f"the coder's pane, inbox and worktree were removed; its commits are on branch {branch}")


def _worktree(lead: Lead) -> Repository:
    """Return the coder's worktree. Raises `StoryFailed` if the coder is not running."""
    gid_of(lead.stage.alpha, CODER)
    folders = list((lead.stage.beta.paths.state_dir / "worktrees").iterdir())
    expect_equal("worktrees on beta", len(folders), 1)
    return Repository(folders[0])
