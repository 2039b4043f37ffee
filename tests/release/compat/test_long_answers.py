"""A host of release 0.3.0 announces no body limit, yet no task or answer that exceeds one leaves its sender waiting."""

import contextlib
import os
import sys

import pytest

from fleettrio._util.answers import ANSWER_FILE, has_omission
from fleettrio.testing.fleet import Fleet
from tests.support.e2e.calls import attach, call, send, take, wait_state

ANSWER = b"x" * 3_000
TALKER = [sys.executable, "-P", "-m", "fleettrio.testing.agents.talker", "--log", os.devnull]


@contextlib.contextmanager
def hosts(broker, release, limited):
    fleet = Fleet(broker, "old", "new")
    fleet["old"].env["PYTHONPATH"] = str(release)
    with fleet:
        fleet[limited].stop()
        with fleet[limited].paths.config_file.open("a") as settings:
            settings.write("[limits]\nbody_bytes = 2000\n")
        fleet[limited].up()
        yield fleet["old"], fleet["new"]


@pytest.mark.parametrize("limited", ["new", "old"])
def test_a_long_answer_reaches_an_earlier_release(broker, release_0_3, limited):
    with hosts(broker, release_0_3, limited) as (old, new):
        lead = attach(old, "lead")
        attach(new, "worker", command=[*TALKER, "--answer", ANSWER.decode()], stream=True, seen_from=old)
        task = send(old, "worker@new", token=lead)
        (reply,) = take(old, lead)
        assert (reply.re, reply.body[:800], has_omission(reply.body)) == (task.msg_id, ANSWER[:800], True)
        files = [call(old, "download", lead, id=reply.msg_id, name=ANSWER_FILE, offset=0).data for _ in reply.files]
        assert files == ([ANSWER] if limited == "new" else [])
        call(new, "detach", name="worker")


@pytest.mark.parametrize("released", ["0.3", "0.4"], indirect=True)
def test_an_earlier_release_with_a_lower_limit_gets_a_marked_reply_and_no_large_task(broker, released):
    with hosts(broker, released, "old") as (old, new):
        lead = attach(old, "lead", role="pool", seen_from=new)
        worker = attach(new, "worker", role="pool", seen_from=old)
        request = send(old, "worker@new", token=lead).msg_id
        call(new, "reply", worker, re=take(new, worker)[0].msg_id, body=ANSWER)
        (reply,) = take(old, lead)
        assert (reply.re, has_omission(reply.body)) == (request, True)
        tasks = [send(new, "role:pool", ANSWER.decode(), any=True).msg_id for _ in range(2)]
        for _ in tasks:
            call(new, "reply", worker, re=take(new, worker)[0].msg_id, body=b"done")
        assert [wait_state(new, task, "answered").recipient for task in tasks] == ["worker@new"] * 2


@pytest.mark.parametrize("released", ["0.2", "0.3"], indirect=True)
def test_a_long_reply_of_an_earlier_release_ends_the_wait(broker, released):
    with hosts(broker, released, "new") as (old, new):
        worker = attach(old, "worker", seen_from=new)
        task = send(new, "worker@old").msg_id
        call(old, "reply", worker, re=take(old, worker)[0].msg_id, body=ANSWER)
        ended = wait_state(new, task, "ended")
        assert (ended.reason, ended.detail) == ("reply-failed", "oversize")
