"""Run the guide to starting agents as printed."""

import json
import re
from pathlib import Path

import pytest

from fleettrio.testing.agents.room import SOURCE
from tests.e2e.network import Node, login_variables, network
from tests.e2e.tutorial import install_fake_harness, run_page

E2E = Path(__file__).resolve().parents[1]
PAGE = (E2E.parents[1] / "docs/how-to/start-agents.md").read_text("utf-8")
REBOOT = """
fleettrio down
for server in "$TMUX_TMPDIR"/tmux-*/fleettrio-*; do tmux -S "$server" kill-server; done
for log in ~/agent-*.jsonl; do
  while grep -qs '^State:.[^Z]' "/proc/$(basename "${log##*-}" .jsonl)/status"; do sleep 0.1; done
done
"""


@pytest.mark.release
def test_agents_start_return_and_attach_as_the_guide_shows():
    with network("desk") as net:
        net.boot(desk := Node("desk", net.folder, login_variables(net.folder / "desk")))
        desk.answers = {"[y/N]: ": "y", "[Y/n]: ": "y"}
        for harness in ("claude", "codex"):
            install_fake_harness(desk, harness, SOURCE, E2E / "reviewer.py")
        with desk.log_in(desk.as_user):
            run_page(PAGE, {"desk": desk}, prepare=lambda block: "relaunch" in block.script and desk.run(REBOOT))

            (in_pane,) = re.findall(r"(?s)```sh\n(eval .*?)```", PAGE)
            (script := desk.home / "in-pane").write_text(in_pane)
            script.chmod(0o644)
            desk.run(f"tmux new-session -d bash; tmux send-keys '. {script}' Enter")
            desk.run_until("fleettrio send worker 'Review it.' --wait", "nothing found")

            agents = json.loads(desk.run("fleettrio list --json"))["agents"]
            running = {agent["name"] for agent in agents if agent["status"] != "away"}
            assert running == {"human", "author", "reviewer", "worker", "quick"}
            assert not (desk.home / ".claude/settings.json").exists()
