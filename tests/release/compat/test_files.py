"""Releases before 0.3.0 know no attachments. Sending one to them, or through their relays, fails clearly."""

import os

import pytest

from fleettrio.client.connection import CallFailed
from fleettrio.errors import FAILED
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.regions import Region, RegionFleet
from tests.compat.releases import BODY, before, restart_with
from tests.support.e2e.calls import attach, call, inbox, send, take, take_ids, take_texts, wait_state
from tests.support.e2e.files import MIB, send_file, take_digests, upload


@before("0.3")
def test_attaching_to_a_released_host_fails_at_once_until_it_is_upgraded(broker, released):
    fleet = Fleet(broker, "new", "old")
    new, old = fleet.hosts.values()
    old.env["PYTHONPATH"] = str(released)
    with fleet:
        lead, worker = attach(new, "lead", seen_from=old), attach(old, "worker", role="worker", seen_from=new)
        question = send(old, "lead@new", token=worker).msg_id
        assert take_ids(new, lead) == [question]
        files = upload(new, b"log", token=lead)
        for method, fields in [
            ("send", {"to": ["worker@old"]}),
            ("send", {"to": ["human@new", "worker@old"]}),
            ("send", {"to": ["worker@old"], "after_s": 60.0}),
            ("send", {"to": ["role:worker"], "any": True}),
            ("reply", {"re": question}),
        ]:
            with pytest.raises(CallFailed) as caught:
                call(new, method, lead, body=b"see the file", files=files, **fields)
            assert (caught.value.reason, caught.value.exit_code) == ("files-unsupported", FAILED), fields
        assert inbox(new) == []
        plain = send(new, "worker@old", BODY, token=lead).msg_id
        assert take_texts(old, worker) == {BODY: plain}

        restart_with(old, new.env["PYTHONPATH"])
        send(old, "lead@new", "upgraded", token=worker)
        take(new, lead)
        fleet.wait_heard()
        sent = send_file(new, "worker@old", MIB)
        assert take_digests(old, worker) == [sent]


def test_pool_task_with_files_skips_a_released_member_that_joins_later(broker, release_0_2):
    fleet = Fleet(broker, "new", "old")
    new, old = fleet.hosts.values()
    old.env["PYTHONPATH"] = str(release_0_2)
    with fleet:
        local = attach(new, "local", role="worker")
        new.ok("pause", "local")
        task = send_file(new, "role:worker", MIB, any=True)
        remote = attach(old, "remote", role="worker", seen_from=new)
        plain = send(new, "remote@old").msg_id
        assert take_ids(old, remote) == [plain]
        new.ok("resume", "local")
        assert take_digests(new, local) == [task]


@pytest.mark.parametrize("region", ["east", "west"], ids=["sender's", "recipient's"])
def test_released_relay_fails_a_message_with_files_and_carries_the_next(broker, release_0_2, region):
    fleet = RegionFleet(broker, Region("east", ["alpha"]), Region("west", ["beta"], "east"), proxied=False)
    alpha, beta = fleet["alpha"], fleet["beta"]
    fleet.relay(region).env["PYTHONPATH"] = str(release_0_2)
    with fleet:
        token = attach(beta, "reader", seen_from=alpha)
        sent = [
            call(alpha, "send", to=["reader@beta"], body=b"x", files=upload(alpha, os.urandom(size))).messages[0].msg_id
            for size in (MIB, 17 * MIB)
        ]
        plain = send(alpha, "reader@beta", BODY).msg_id
        assert [wait_state(alpha, msg_id, "failed").reason for msg_id in sent] == ["files-unroutable"] * 2
        assert take_texts(beta, token) == {BODY: plain}


def test_release_0_3_accepts_any_names(broker, release_0_3, tmp_path):
    fleet = Fleet(broker, "new", "old")
    new, old = fleet.hosts.values()
    old.env["PYTHONPATH"] = str(release_0_3)
    names = ["设计.md", "测试.md", "my notes.txt", ".env", "build.log", "build.log"]
    with fleet:
        worker = attach(old, "worker", seen_from=new)
        files = [file for number, name in enumerate(names) for file in upload(new, b"%d" % number, name)]
        msg_id = send(new, "worker@old", files=files).msg_id
        assert take_ids(old, worker) == [msg_id]
        saved = old.ok("files", msg_id, "--to", str(tmp_path), "--json", token=worker).json()["files"]
        assert [(tmp_path / file["name"]).read_text() for file in saved] == list("012345")
        assert (saved[0]["name"][-3:], saved[4]["name"]) == (".md", "build.log")
        old.ok("reply", msg_id, "Back.", "--attach", saved[4]["path"], token=worker)
        assert [(file.name, file.original) for file in take(new, None)[0].files] == [("build.log", "")]
