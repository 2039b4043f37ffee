"""Take the README's screenshot of the dashboard: a real run with scripted agents on a second host, in Chromium."""

import json
import tempfile
from pathlib import Path

from fleettrio.demo.repository import Repository
from fleettrio.errors import FAILED
from fleettrio.testing.broker_node import BrokerNode
from fleettrio.testing.dashboard import open_browser, running_dashboard
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import COMMAND
from fleettrio.testing.waiting import wait_until

IMAGE = Path(__file__).resolve().parent.parent / "docs" / "dashboard.png"
TASKS = {
    "Fix the rounding of VAT on refunds.": "edit refunds.py 14 6; edit test_vat.py 22 0",
    "Reject expired coupons at checkout.": "edit checkout.py 31 4; edit test_coupons.py 27 0",
    "Escape commas in the CSV export.": "edit export.py 9 3; edit test_export.py 12 2",
    "Upgrade the payment library to version 12.": "edit payments.py 88 61; edit broken 1 0",
    "Accept payments by bank transfer.": "edit transfers.py 17 0",
    "Move the cart to the new session store.": "edit checkout.py 46 38; edit cart.py 73 0",
    "Remove unused feature flags.": "true",
}
"""The agent's commands for each task. `edit FILE N M` adds N lines and removes M."""
AFTER = {5: "4", 6: "1, 2", 7: "6"}
FILES = ("refunds.py", "checkout.py", "export.py", "test_export.py", "payments.py")
AGENT = f"""edit() {{ touch $1; {{ seq -f "$2 %g" $2; tail -n +$(($3 + 1)) $1; }} > new; mv new $1; }}
case $(grep -m 1 -F {" ".join(f"-e '{task}'" for task in TASKS)}) in
{" ".join(f"*'{task}'*) {work} ;;" for task, work in TASKS.items())} esac
exec "$@" reply "$FLEETTRIO_MSG_ID" Done.
"""
PROFILE = f"""
[[profile]]
name = "coder"
command = {json.dumps(["sh", "-c", AGENT, "sh", *COMMAND])}
runtime = "process"
cwd = "/"
runs = true
"""


def finish_run(fleet: Fleet, folder: Path) -> None:
    laptop = fleet["laptop"]
    laptop.ok("host", "grant", "laptop", "manage:box", "pause")
    wait_until("box has the grant", lambda: len({host.fleet_rev for host in laptop.status().fleet.hosts}) == 1)
    project = Repository.create(folder, "Makefile", "test:\n\ttest ! -e broken && ! grep -v '^[0-9]' *.py\n")
    for name in FILES:
        project.commit("lead", name, "".join(f"{number}\n" for number in range(100)))
    items = (f"- {task}\n  After: {AFTER[n]}\n" if n in AFTER else f"- {task}\n" for n, task in enumerate(TASKS, 1))
    project.commit("lead", "tasks.md", "".join(items))
    options = ("--on", "box", "--with", "coder:2", "--check", "make test", "--wait")
    result = laptop.cli("run", "tasks.md", *options, cwd=folder)
    assert result.code == FAILED, result.err  # as two tasks are left out


def main() -> None:
    with (
        tempfile.TemporaryDirectory(prefix="ft-") as folder,
        BrokerNode(Path(folder)) as broker,
        Fleet(broker, "laptop", "box", fleet_id="demo", more=PROFILE) as fleet,
        running_dashboard(fleet["laptop"]) as url,
        open_browser() as browser,
    ):
        finish_run(fleet, Path(folder) / "shop")
        page = browser.new_page(viewport={"width": 1000, "height": 600}, device_scale_factor=1.5)
        page.goto(url)
        page.get_by_role("link", name="Runs").click()
        page.click("#detail li a")
        page.wait_for_selector(".tasks")
        page.mouse.move(0, 0)
        page.screenshot(path=IMAGE, full_page=True)


if __name__ == "__main__":
    main()
