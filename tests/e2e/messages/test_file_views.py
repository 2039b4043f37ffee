"""Attachments in the frames of pushed messages, and in the reports of a host."""

import pytest

from fleettrio.testing.fleet import Fleet
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import attach, call, send
from tests.support.e2e.hooked_agent import HookedAgent
from tests.support.e2e.workers import attach_fake_agent
from tests.support.metrics import Exposition

SIZE = 10 * 1024


@pytest.fixture(scope="module")
def host(room):
    with Fleet(None, "solo", env=room.env) as fleet:
        yield fleet["solo"]


def send_file(host, to):
    handle = call(host, "upload", size=SIZE, data=bytes(SIZE)).handle
    return send(host, to, "see the log", files=[{"handle": handle, "name": "build.log"}]).short


def test_frame_in_a_pane_has_the_files_and_the_command_that_saves_them(host, room):
    agent = attach_fake_agent(room, host, "typed")
    short = send_file(host, "typed")
    wait_until("the agent takes a turn", agent.turns)
    for text in (agent.events("turn")[0]["text"], host.ok("show", short, "--framed").text):
        assert "build.log (10 KiB)" in text
        assert f"fleettrio files {short}" in text


def test_frame_from_a_hook_has_the_files_and_the_tool_that_saves_them(host, room):
    agent = HookedAgent.start(room, host, "hooked")
    short = send_file(host, "hooked")
    assert f'mcp__fleet__fleet_files(id="{short}")' in agent.wait_saw("build.log (10 KiB)")[0]["text"]


def test_trace_lists_the_files_and_the_host_reports_their_space(host):
    attach(host, "reader")
    traced = call(host, "trace", id=send_file(host, "reader"))
    assert {(file.name, file.size) for view in traced.messages for file in view.files} == {("build.log", SIZE)}
    assert call(host, "status").files_bytes == Exposition(host.ok("metrics").text)("files_size_bytes") == SIZE
    assert "10 KiB" in host.ok("status").text
    assert ["10 KiB of 2 GiB" in check.detail for check in call(host, "doctor").checks if check.name == "files"] == [
        True
    ]
