"""A fourth harness needs only its package, its screen description and its line in the registry."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from fleettrio.bench.patches import patched
from tests.support.e2e.user_terminal import Workstation

REGISTER = f"""\
from fleettrio.integrations import harnesses
harnesses.__path__.append({str(Path(__file__).parents[2] / "support" / "harnesses")!r})
harnesses.HARNESSES["murmur"] = "Murmur"
"""
SCREEN = """\
about = "murmur, whose composer is never on the screen, so that only its hook can deliver"
programs = ["murmur"]
composer = '^murmur> (?P<draft>.*)$'
"""
PROGRAM = """#!/bin/sh
echo "started with $3"
while read -r line; do echo '{"chat": "chat-1", "said": "'"$line"'"}' | sh -c "$2"; done
"""


@pytest.fixture
def station(room, tmp_path):
    station = Workstation(room)
    station.host.env |= patched(tmp_path, REGISTER)
    station.program("murmur", PROGRAM)
    with station:
        station.host.paths.harness_dir.mkdir()
        (station.host.paths.harness_dir / "murmur.toml").write_text(SCREEN)
        station.host.begin()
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
    assert b"\n  murmur " in listed
    assert listed == subprocess.run(through_click, env=host.env, capture_output=True, check=True).stdout
