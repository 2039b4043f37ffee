"""A host of release 0.3.0 announces no body limit, and still gets an answer that exceeds one."""

import os
import sys

import pytest

from fleettrio._util.answers import ANSWER_FILE, has_omission
from fleettrio.testing.fleet import Fleet
from tests.support.e2e.calls import attach, call, send, take

ANSWER = b"x" * 3_000
TALKER = [sys.executable, "-P", "-m", "fleettrio.testing.agents.talker", "--log", os.devnull]


@pytest.mark.parametrize("limited", ["new", "old"])
def test_a_long_answer_reaches_an_earlier_release(broker, release_0_3, limited):
    fleet = Fleet(broker, "old", "new")
    fleet["old"].env["PYTHONPATH"] = str(release_0_3)
    with fleet:
        old, new = fleet["old"], fleet["new"]
        fleet[limited].stop()
        with fleet[limited].paths.config_file.open("a") as settings:
            settings.write("[limits]\nbody_bytes = 2000\n")
        fleet[limited].up()
        lead = attach(old, "lead")
        attach(new, "worker", command=[*TALKER, "--answer", ANSWER.decode()], stream=True, seen_from=old)
        task = send(old, "worker@new", token=lead)
        (reply,) = take(old, lead)
        assert (reply.re, reply.body[:800], has_omission(reply.body)) == (task.msg_id, ANSWER[:800], True)
        files = [call(old, "download", lead, id=reply.msg_id, name=ANSWER_FILE, offset=0).data for _ in reply.files]
        assert files == ([ANSWER] if limited == "new" else [])
        call(new, "detach", name="worker")
