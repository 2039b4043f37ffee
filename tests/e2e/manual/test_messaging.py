"""Run the guide "Send messages" as printed, and check its output."""

import re
import shlex
import sys
from pathlib import Path

from fleettrio.testing.fleet import Fleet
from fleettrio.testing.proxy import Proxy
from fleettrio.testing.waiting import wait_until
from tests.e2e import tutorial
from tests.e2e.tutorial import Machine, run_page
from tests.support.e2e.calls import call

ROOT = Path(__file__).resolve().parents[3]
PAGE = (ROOT / "docs/how-to/messaging.md").read_text("utf-8")
VOLATILE = ((r"scheduled for .*", "scheduled"),)
PROJECT = """
git config --global user.name Ann; git config --global user.email ann@example.org
git init -q project; cd project; echo 'x = 1' > a.py; git add a.py; git commit -qm Start; echo 'x == None' >> a.py
"""


def test_every_block_is_run():
    assert not re.findall(r"(?<!-->\n)```(?:sh|console)\n", PAGE)


def test_messages_go_as_the_guide_shows(broker, tmp_path, monkeypatch):
    monkeypatch.setattr(tutorial, "VOLATILE_PATTERNS", (*VOLATILE, *tutorial.VOLATILE_PATTERNS))
    with Proxy(broker.port) as proxy, Fleet(broker, "box", "desk") as fleet:
        desk, box = fleet["desk"], fleet["box"]
        desk.stop()
        desk.configure(fleet.uri(proxy.port), *fleet.logins["desk"])
        desk.up()
        reviewer = shlex.join([sys.executable, str(ROOT / "tests/e2e/reviewer.py")])
        box.ok("attach", "--name", "reviewer", "--command", reviewer)
        wait_until("desk knows the reviewer", lambda: desk.agent("reviewer@box"))
        machines = {host.name: Machine(host.name, tmp_path, host.env) for host in fleet}
        for machine in machines.values():
            machine.prefix = ["env"]
        with machines["desk"].new_terminal() as terminal:
            terminal.run(PROJECT)
        machines["desk"].env["START"] = "project"

        def states(words):
            return [message.state for message in call(desk, "history", search=words).messages]

        def prepare(block):
            if "history" in block.script:
                wait_until("the reply has arrived", lambda: states("build green") == ["answered"])
            elif "--queue" in block.script:
                proxy.refuse()
                proxy.cut()
                desk.wait_broker("connecting")
            elif "--after" in block.script:
                proxy.forward()
                wait_until("the queued message is answered", lambda: states("train") == ["answered"])

        run_page(PAGE, machines, prepare=prepare)

        assert not states("hunter2")
