"""Take the README's screenshot of the dashboard: two real hosts with scripted agents, in headless Chromium."""

from __future__ import annotations

import tempfile
import time
from pathlib import Path

from fleettrio.testing.agents.room import TmuxRoom
from fleettrio.testing.broker_node import BrokerNode
from fleettrio.testing.dashboard import open_browser, running_dashboard
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.waiting import wait_until

IMAGE = Path(__file__).resolve().parent.parent / "docs" / "dashboard.png"
PANES = (("desk", "lead", "idle"), ("desk", "migrator", "dialog"), ("box", "coder", "working"))
FINDINGS = """Two findings:
1. The backoff has no upper bound (client.py:88).
2. A timeout is retried without an idempotency key."""


def stage(fleet: Fleet, room: TmuxRoom) -> str:
    """Attach agents, exchange some messages, and return the id of the conversation to show."""
    desk, box = fleet["desk"], fleet["box"]
    for host, name, mode in PANES:
        agent = room.place("--mode", mode)
        wait_until("the agent has started", lambda agent=agent: "stand-in agent" in room.screen(agent.pane))
        fleet[host].ok("attach", "--name", name, "--pane", agent.target, "--harness", "script")
    reviewer = box.ok("attach", "--name", "reviewer", "--harness", "script", "--json").json()["token"]
    wait_until("desk sees the reviewer", lambda: desk.agent("reviewer@box"))
    desk.ok("send", "migrator", "Run the schema migration on staging.")
    for task in ("Split the parser into a lexer and a grammar.", "Then update the changelog."):
        desk.ok("send", "coder@box", task)
    trace_id = desk.ok("send", "reviewer@box", "Please review the retry logic.", "--json").json()["trace_id"]
    for host, token, text in (
        (box, reviewer, FINDINGS),
        (desk, None, "Fix both, with tests."),
        (box, reviewer, "Done on branch retry-bounds. May I merge?"),
    ):
        time.sleep(2)
        host.ok("inbox", "--take", "--wait", "30s", token=token)
        host.ok("reply", "@last", text, token=token)
    return trace_id


def main() -> None:
    with (
        tempfile.TemporaryDirectory(prefix="ft-") as folder,
        BrokerNode(Path(folder)) as broker,
        TmuxRoom() as room,
        Fleet(broker, "desk", "box", fleet_id="demo", env=room.env) as fleet,
        running_dashboard(fleet["desk"]) as url,
        open_browser() as browser,
    ):
        trace_id = stage(fleet, room)
        page = browser.new_page(viewport={"width": 1280, "height": 730})
        page.goto(url)
        page.click(f"[data-key='{trace_id}'] a")
        page.wait_for_selector("[data-message]:nth-child(4) [data-host=box]")
        page.wait_for_selector("text=idempotency key")
        page.screenshot(path=IMAGE)


if __name__ == "__main__":
    main()
