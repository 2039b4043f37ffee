"""A host of an earlier release in a fleet that has ssh links."""

import shlex

import pytest

from fleettrio import __version__
from fleettrio.bench.releases import install
from fleettrio.testing.hosts import COMMAND
from tests.compat.releases import unpack
from tests.support.ssh.agents import attach_worker, sees
from tests.support.ssh.network import add_machine, allow_login, network


@pytest.mark.parametrize("release", ["0.2", "0.3"])  # 0.1 has no invitations
def test_older_member_reaches_a_host_behind_a_link_but_cannot_have_a_link(release):
    with network("desk", "box", "old") as net:
        desk, box, old = add_machine(net, "desk"), add_machine(net, "box"), add_machine(net, "old", installed=False)
        (source := net.folder / "release").mkdir()
        program = f'#!/bin/sh\nPYTHONPATH={install(unpack(release, source))} exec {shlex.join(COMMAND)} "$@"\n'
        old.write(".fleettrio/bin/fleettrio", program, 0o700)
        assert __version__ not in old.ok("--version").text
        desk.ok("up", "--with-broker", "--advertise", "desk.example")
        old.ok("join", given=desk.ok("invite", "old").out)
        for machine in (box, old):
            allow_login(desk, machine)
        desk.ok("connect", "box")
        attach_worker(box)
        sees(old, "worker@box")

        desk.ok("disconnect", "box")
        waiting = old.popen(old.command("send", "worker@box", "task-1", "--wait", "--timeout", "5m"))
        refused = desk.cli("connect", "old", "--json")
        desk.ok("connect", "box")

        output, _ = waiting.communicate(timeout=120)
        assert (waiting.returncode, b"task-1 on box" in output) == (0, True)
        assert (refused.code, refused.json()["reason"], desk.cli("ping", "old").code) == (3, "too-old", 0)
