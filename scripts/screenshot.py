"""Take the README's screenshot of the dashboard: two real hosts with scripted agents, in headless Chromium."""

from __future__ import annotations

import json
import shlex
import subprocess
import tempfile
from pathlib import Path

from fleettrio.integrations.harnesses.claude.configuration import settings
from fleettrio.schema import Send, SendMany
from fleettrio.testing.agents.room import StandIn, TmuxRoom, harness
from fleettrio.testing.broker_node import BrokerNode
from fleettrio.testing.dashboard import open_browser, running_dashboard
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import COMMAND, Host
from fleettrio.testing.waiting import wait_until

IMAGE = Path(__file__).resolve().parent.parent / "docs" / "dashboard.png"
WORKER = """task=$(cat)
case $task in
*Migrate*|*Profile*) sleep 3600 ;;
*Upgrade*) echo "error: no matching distribution for stripe 12" >&2; exit 1 ;;
esac
exec "$@" reply "$FLEETTRIO_MSG_ID" "Done, with a regression test. All 214 tests pass."
"""
"""The script of a pool's member. Its arguments are the `fleettrio` command."""
QUICK_TASKS = (
    "Fix the rounding of VAT on refunds.",
    "Reject expired coupons at checkout.",
    "Escape commas in the CSV export.",
    "Add an index for the order search.",
)
OTHER_TASKS = (
    "Upgrade the payment library to version 12.",
    "Migrate the cart to the new session store.",
    "Profile the product page and remove its N+1 queries.",
    "Document the webhook retries.",
)
FINDINGS = "Two findings: the backoff has no upper bound, and a timeout is retried without a key."


def checkout(folder: Path, project: str, branch: str) -> Path:
    """Create a repository, and return its folder."""
    path = folder / branch.replace("/", "-") / project
    path.mkdir(parents=True)
    for arguments in (("init", "-b", branch), ("commit", "--allow-empty", "-m", "Start")):
        git = ["git", "-c", "user.name=demo", "-c", "user.email=demo@example.org", *arguments]
        subprocess.run(git, cwd=path, check=True, capture_output=True)
    return path


def start_blocked_agent(host: Host, room: TmuxRoom, sender: Host) -> None:
    """Start a fake Claude Code, give it two tasks, and have it ask for permission during the first."""
    log = room.folder / "builder.jsonl"
    argv = harness("claude", log, "--hold", "--settings", json.dumps(settings()))
    env = {"HOME": str(room.folder), **{key: host.env[key] for key in ("FLEETTRIO_HOME", "PYTHONPATH")}}
    cwd = checkout(room.folder, "shop", "release-2.4")
    pane = room.run(["env", *(f"{key}={value}" for key, value in env.items()), *argv], cwd=cwd)
    agent = StandIn(pane, f"{room.socket}:{pane}", log)
    wait_until("the agent has started", lambda: "stand-in agent" in room.screen(pane))
    host.ok("attach", "--name", "builder", "--pane", agent.target, "--harness", "claude", cwd=cwd)
    wait_until("the sender sees the agent", lambda: sender.agent(f"builder@{host.name}"))
    sender.ok("send", f"builder@{host.name}", "Rebuild the release from a clean tree.")
    wait_until("its turn has started", agent.turns)
    agent.open_dialog()
    sender.ok("send", f"builder@{host.name}", "Then update the changelog.")


def stage(fleet: Fleet, room: TmuxRoom) -> None:
    """Leave a batch half done, with one failed task, and an agent blocked."""
    laptop, box = fleet["laptop"], fleet["box"]
    laptop.ok("host", "grant", "laptop", "manage:box", "pause", "stop", "peek", "interrupt", "approve")
    command = shlex.join(["sh", "-c", WORKER, "sh", *COMMAND])
    for name in ("coder-1", "coder-2"):
        cwd = checkout(room.folder, "shop", f"fleettrio/{name}")
        box.ok("attach", "--name", name, "--role", "coder", "--command", command, cwd=cwd)
    cwd = checkout(room.folder, "billing", "retry-bounds")
    reviewer = laptop.ok("attach", "--name", "reviewer", "--harness", "script", "--json", cwd=cwd).json()["token"]
    wait_until("the laptop sees the coders", lambda: laptop.agent("coder-2@box"))
    batch = [Send(to=["role:coder"], body=task.encode(), any=True) for task in (*QUICK_TASKS, *OTHER_TASKS)]
    with laptop.client() as client:
        client.call("send_many", SendMany(batch))
    wait_until("the quick tasks are done", lambda: laptop.ok("inbox", "--json").json()["total"] > len(QUICK_TASKS))
    for host in (laptop, box):
        host.ok("inbox", "--take")
    laptop.ok("send", "reviewer", "Review the retry logic.")
    laptop.ok("inbox", "--take", token=reviewer)
    laptop.ok("reply", "@last", FINDINGS, token=reviewer)
    start_blocked_agent(box, room, laptop)


def main() -> None:
    with (
        tempfile.TemporaryDirectory(prefix="ft-") as folder,
        BrokerNode(Path(folder)) as broker,
        TmuxRoom() as room,
        Fleet(broker, "laptop", "box", fleet_id="demo", env=room.env) as fleet,
        running_dashboard(fleet["laptop"]) as url,
        open_browser() as browser,
    ):
        stage(fleet, room)
        page = browser.new_page(viewport={"width": 1440, "height": 900})
        page.goto(url)
        for selector in ("[data-kind=blocked]", "[data-kind=task]", ".work .task", "[data-pool]"):
            page.wait_for_selector(selector)
        page.screenshot(path=IMAGE)


if __name__ == "__main__":
    main()
