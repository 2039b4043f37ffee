"""A grant that names a host applies to no other."""

import re

from fleettrio.errors import FAILED
from tests.support.e2e.calls import attach
from tests.support.e2e.teams import PROFILE, grant
from tests.support.in_process import InProcessFleet


def surplus(host):
    return [check for check in host.cli("doctor", "--json").json()["checks"] if "surplus-grants" in check.values()]


def test_limited_grants_reach_only_their_host_and_doctor_names_wider_ones():
    with InProcessFleet("hub", "box", "laptop", more=PROFILE) as fleet:
        hub = fleet["hub"]
        grant(fleet, "hub", "manage:box", "pause@box", "spawn:shell@box")
        lead = attach(hub, "lead", role="lead")
        for host, code in (("box", 0), ("laptop", FAILED)):
            attach(fleet[host], "worker")
            assert hub.cli("spawn", f"shell@{host}", token=lead).code == code
            assert [hub.cli(command, f"worker@{host}").code for command in ("peek", "pause", "stop")] == [code] * 3
        assert surplus(fleet["laptop"]) == []
        grant(fleet, "hub", "peek", "interrupt", "approve", "pause", "stop", "spawn:other")
        [check] = surplus(fleet["laptop"])
        for command in re.findall("`fleettrio (.*?)`", check["fix"]):
            hub.ok(*command.split())
        grant(fleet, "hub", "send")
        assert surplus(fleet["laptop"]) == []
        assert "spawn:other@box" in hub.ok("host", "list", "--json").text
