"""A new harness needs only its package, its screen description and its line in the registry."""

import subprocess
import sys
import time
from pathlib import Path

import pytest

from fleettrio.bench.patches import patched
from tests.support.e2e import calls
from tests.support.e2e.user_terminal import Workstation

REGISTER = f"""\
from fleettrio.integrations import harnesses
harnesses.__path__.append({str(Path(__file__).parents[3] / "support" / "harnesses")!r})
harnesses.HARNESSES["murmur"] = "Murmur"
"""
SCREEN = """\
about = "murmur, whose composer is never on the screen, so that nothing is typed into it"
programs = ["murmur"]
composer = '^murmur> (?P<draft>.*)$'
"""
PROGRAM = """#!/bin/sh
[ "$1" = --version ] && exec echo 1.0.0
echo "started with $3"
while read -r line; do
  echo '{"chat": "chat-1", "said": "'"$line"'", "log": "'"$HOME"'/events.jsonl"}' | sh -c "$2"
  echo "the hook has exited"
done
"""
PLUGIN = """\
from pathlib import Path
from fleettrio.transports.base import AgentState, Delivery, DeliveryOutcome, Reserved

class Whisper:
    def __init__(self, target, harness, env):
        self.file = Path(env["HOME"], target)

    async def reserve(self, when):
        return Reserved("", AgentState.IDLE)

    async def deliver(self, reserved, text):
        self.file.write_text(text.framed)
        return Delivery(DeliveryOutcome.SUBMITTED, "whispered")

    async def close(self):
        self.file.with_suffix(".closed").touch()
"""


@pytest.fixture
def station(room, tmp_path):
    station = Workstation(room)
    station.host.env |= patched(tmp_path, REGISTER)
    station.program("murmur", PROGRAM)
    with station:
        station.host.paths.harness_dir.mkdir()
        (station.host.paths.harness_dir / "murmur.toml").write_text(SCREEN)
        station.host.up()
        yield station


def checks(host):
    return {check["name"]: check["ok"] for check in host.cli("doctor", "--json").json()["checks"]}


def test_registered_harness_can_be_launched_hooked_set_up_and_diagnosed(station):
    host, pane = station.host, station.terminal()
    station.start(pane, "murmur --name m -- --quiet")
    station.wait_screen(pane, "started with --quiet")
    assert station.agents()["m"].harness == "murmur"

    host.ok("send", "m", "a message for you")
    station.type(pane, "hello")
    station.wait_screen(pane, "</heard>")
    station.wait_screen(pane, "a message for you")
    assert station.agents()["m"].session == "chat-1"

    folder = station.home / ".murmur"
    host.ok("setup", "murmur", "--yes")
    assert "fleettrio-hook murmur" in (folder / "hook").read_text()
    assert checks(host).items() >= {"murmur": True, "hooks murmur": True}.items()
    (folder / "no-hooks").touch()
    assert checks(host)["murmur"] is False
    host.ok("setup", "murmur", "--undo", "--yes")
    assert not (folder / "hook").exists()

    through_click = [sys.executable, "-c", "from fleettrio.cli.main import main; main()", "--help"]
    listed = host.ok("--help").out
    assert b" murmur," in listed
    assert listed == subprocess.run(through_click, env=host.env, capture_output=True, check=True).stdout


def test_record_supplies_the_parser_of_its_transcript_and_a_fallback_transport(station, tmp_path):
    host, pane, (site,) = station.host, station.terminal(), tmp_path.glob("patch-*")
    (site / "whisper.py").write_text(PLUGIN)
    (info := site / "whisper-1.0.dist-info").mkdir()
    (info / "METADATA").write_text("Name: whisper\nVersion: 1.0\n")
    (info / "entry_points.txt").write_text("[fleettrio.transports]\nwhisper = whisper:Whisper\n")
    host.stop()
    host.up()
    station.start(pane, "murmur --name m -- --quiet")
    station.wait_screen(pane, "started with --quiet")
    station.type(pane, "hello")
    station.wait_screen(pane, "the hook has exited")  # until then, the hook could take the message
    assert station.agents()["m"].status == "working"
    sent = calls.send(host, "m", "a message for you")

    (station.home / "events.jsonl").write_text(f"quiet since {time.time_ns() // 1_000_000}")  # Copilot's file name
    calls.wait_injected(host, sent.msg_id)
    assert "a message for you" in (station.home / "chat-1").read_text()
    host.stop()
    assert (station.home / "chat-1.closed").exists()
