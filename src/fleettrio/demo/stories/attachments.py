"""The story of a review: a log and git work go to another host, and a file comes back."""

from pathlib import Path

from fleettrio.demo.lead import Lead
from fleettrio.demo.stage import LEAD, PROJECT_FILE
from fleettrio.demo.stories.common import SYNC_TIMEOUT_S, TURN_TIMEOUT_S, agent, expect_equal

_REVIEWER = "reviewer@beta"
_LOG = "".join(f"try {number}: connection refused\n" for number in range(20_000))
_WORK = {PROJECT_FILE: "TRIES = 5\n", "backoff.py": "DELAY_S = 0.5\n"}


def handed_over(lead: Lead) -> None:
    """Attachments: the lead hands a log and its git work to a reviewer on beta, who replies with a file"""
    stage, narrator = lead.stage, lead.stage.narrator
    folder = stage.folder / "review"
    ours, theirs = stage.project.clone(folder / "alpha"), stage.project.clone(folder / "beta")
    token = stage.beta.call("attach", "--name", "reviewer", "--json", cwd=theirs.folder).json()["token"]
    narrator.until(f"{_REVIEWER} to join", lambda: agent(stage.alpha, _REVIEWER), SYNC_TIMEOUT_S)

    (log := folder / "build.log").write_text(_LOG)
    ours.commit("lead", PROJECT_FILE, _WORK[PROJECT_FILE])
    (ours.folder / "backoff.py").write_text(_WORK["backoff.py"])
    narrator.say(f"{LEAD} committed a change to {PROJECT_FILE}, and has not yet added backoff.py")
    narrator.say(f"fleettrio send {_REVIEWER} 'Please review.' --attach build.log --attach-git")
    task = lead.send("review", b"Please review.", _REVIEWER, "--attach", str(log), "--attach-git", cwd=ours.folder)

    stage.beta.call("inbox", "--take", "--wait", f"{TURN_TIMEOUT_S:g}s", token=token)
    saved = stage.beta.call("files", task.short, "--to", str(folder / "received"), "--json", token=token).json()
    paths = {file["name"]: Path(file["path"]) for file in saved["files"]}
    expect_equal("build.log is unchanged", paths["build.log"].read_text() == _LOG, True)
    narrator.passed(f"{_REVIEWER} saved {', '.join(paths)} with `fleettrio files {narrator.id(task.short)}`")
    ref = saved["git"]["ref"]
    theirs.git("fetch", "--quiet", str(paths["work.bundle"]), f"work:{ref}")
    theirs.git("checkout", "--quiet", ref)
    expect_equal("the reviewer's files", {name: (theirs.folder / name).read_text() for name in _WORK}, _WORK)
    expect_equal("the lead's worktree", ours.git("status", "--porcelain"), "?? backoff.py")
    narrator.passed(f"the reviewer fetched both changes as {ref}, and the lead's worktree is as it was")

    (review := folder / "review.md").write_text(f"Approved {theirs.git('rev-parse', 'HEAD')}.\n")
    stage.beta.call("reply", task.short, "See my review.", "--attach", str(review), token=token)
    reply = lead.collect([task], TURN_TIMEOUT_S)[task.msg_id]
    returned = Path(lead.call("files", reply.short, "--to", str(folder / "returned")).text.strip())
    expect_equal(returned.name, returned.read_text(), review.read_text())
    narrator.passed(f"{LEAD} saved {returned.name} from the reply {narrator.id(reply.short)}")
    stage.beta.call("detach", "reviewer", "--forget")
