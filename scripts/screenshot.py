"""Take the README's screenshot of the dashboard: two real hosts with scripted agents, in headless Chromium."""

from __future__ import annotations

import json
import shlex
import tempfile
import time
from pathlib import Path

from fleettrio.integrations.harnesses.claude.configuration import settings
from fleettrio.testing.agents.room import StandIn, TmuxRoom, harness
from fleettrio.testing.broker_node import BrokerNode
from fleettrio.testing.dashboard import open_browser, running_dashboard
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import COMMAND, Host
from fleettrio.testing.waiting import wait_until

IMAGE = Path(__file__).resolve().parent.parent / "docs" / "dashboard.png"
TESTER = 'grep -q "the slow" && echo "collected 212 items" && sleep 3600; exec "$@" reply "$FLEETTRIO_MSG_ID" passed'
"""The script of a pool's member. Its arguments are the `fleettrio` command."""
SUITES = ("api", "auth", "billing", "cache", "cli", "export", "slow search", "slow sync", "upload", "webhook")
QUICK_SUITES = 6
"""The suites that finish before both members are busy with a slow one."""
FINDINGS = """**Two findings** in `client.py`:

1. The backoff has no upper bound.
2. A timeout is retried without an idempotency key."""
FIX = """Fixed on `retry-bounds`. May I merge?

```diff
@@ -88,3 +88,3 @@ def send(request):
     for attempt in range(ATTEMPTS):
-        sleep(2**attempt)
+        sleep(min(2**attempt, MAX_DELAY))
```"""


def start_blocked_agent(host: Host, room: TmuxRoom, sender: Host) -> None:
    """Start a fake Claude Code, give it two tasks, and have it ask for permission during the first."""
    log = room.folder / "builder.jsonl"
    argv = harness("claude", log, "--hold", "--settings", json.dumps(settings()))
    env = {"HOME": str(room.folder), **{key: host.env[key] for key in ("FLEETTRIO_HOME", "PYTHONPATH")}}
    pane = room.run(["env", *(f"{key}={value}" for key, value in env.items()), *argv], cwd=room.folder)
    agent = StandIn(pane, f"{room.socket}:{pane}", log)
    wait_until("the agent has started", lambda: "stand-in agent" in room.screen(pane))
    host.ok("attach", "--name", "builder", "--pane", agent.target, "--harness", "claude")
    wait_until("the sender sees the agent", lambda: sender.agent(f"builder@{host.name}"))
    sender.ok("send", f"builder@{host.name}", "Rebuild the release from a clean tree.")
    wait_until("its turn has started", agent.turns)
    agent.open_dialog()
    sender.ok("send", f"builder@{host.name}", "Then update the changelog.")


def stage(fleet: Fleet, room: TmuxRoom) -> str:
    """Attach agents, exchange some messages, and return the id of the conversation to show."""
    desk, box = fleet["desk"], fleet["box"]
    desk.ok("host", "grant", "desk", "pause", "stop", "peek", "interrupt", "approve")
    start_blocked_agent(box, room, desk)
    for host, name in ((desk, "tester1"), (box, "tester2")):
        command = shlex.join(["sh", "-c", TESTER, "sh", *COMMAND])
        host.ok("attach", "--name", name, "--role", "test", "--command", command)
    reviewer = box.ok("attach", "--name", "reviewer", "--harness", "script", "--json").json()["token"]
    wait_until("desk sees the reviewer", lambda: desk.agent("reviewer@box"))
    for suite in SUITES:
        desk.ok("send", "role:test", "--any", f"Run the {suite} tests.")
    wait_until("the quick tests have passed", lambda: desk.ok("inbox", "--json").json()["total"] == QUICK_SUITES)
    desk.ok("inbox", "--take")
    trace_id = desk.ok("send", "reviewer@box", "Please review the retry logic.", "--json").json()["trace_id"]
    for host, token, text in ((box, reviewer, FINDINGS), (desk, None, "Fix both, with tests."), (box, reviewer, FIX)):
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
        page = browser.new_page(viewport={"width": 1280, "height": 880})
        page.goto(url)
        page.click(f"[data-key='{trace_id}'] a")
        for selector in ("[data-message]:nth-child(4) [data-host=box]", "text=MAX_DELAY", "[data-pool]"):
            page.wait_for_selector(selector)
        page.screenshot(path=IMAGE)


if __name__ == "__main__":
    main()
