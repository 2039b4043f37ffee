"""The story of a team that works on the operator's repository, on another host."""

from fleettrio.demo.lead import Lead
from fleettrio.demo.stage import PROJECT_FILE
from fleettrio.demo.stories.common import SYNC_TIMEOUT_S, TURN_TIMEOUT_S, agent, expect_equal

_PARTS = ("parser", "printer", "lexer", "linker")


def teamed(lead: Lead) -> None:
    """Team: three agents on beta start from the operator's files, and their work comes back as branches"""
    stage, project = lead.stage, lead.stage.project

    def run(*arguments: str) -> list[str]:
        stage.narrator.say(f"fleettrio {' '.join(arguments)}")
        return stage.alpha.call(*arguments, cwd=project.folder).out.decode().splitlines()

    (project.folder / PROJECT_FILE).write_text("TRIES = 9\n")
    (project.folder / "tasks.txt").write_text("".join(f"Build the {part}\n" for part in _PARTS))
    before = project.git("status", "--porcelain")
    run("spawn", "builder@beta", "--from-here", "--count", "3", "--group", "team")
    stage.narrator.until("alpha to see the team", lambda: agent(stage.alpha, "builder-3@beta"), SYNC_TIMEOUT_S)
    run("send", "group:team", "--any", "--each", "tasks.txt", "--wait", "--timeout", f"{TURN_TIMEOUT_S:g}s")
    for line in run("fetch", "group:team"):
        stage.narrator.say(f"  {line}")
    branches = project.git("branch", "--list", "fleet/beta/*").split()
    found = {name: branch for branch in branches for name in project.git("ls-tree", "--name-only", branch).split()}
    built = {f"{part}.{kind}" for part in _PARTS for kind in ("py", "draft")}
    expect_equal("files on the branches", set(found), {PROJECT_FILE, "tasks.txt", *built})
    expect_equal("what a builder saw", project.git("show", f"{found['parser.py']}:parser.py"), "TRIES = 9")
    expect_equal("the operator's worktree", project.git("status", "--porcelain"), before)
    stage.narrator.passed("every commit and uncommitted file is on a local branch, and the worktree is unchanged")
    run("stop", "group:team")
    expect_equal("worktrees on beta", list((stage.beta.paths.state_dir / "worktrees").iterdir()), [])
    stage.narrator.passed("the builders and their worktrees are gone from beta")
    (project.folder / "tasks.txt").unlink()
    project.git("checkout", "--quiet", PROJECT_FILE)
