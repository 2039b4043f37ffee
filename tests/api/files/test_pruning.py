"""A full quota is freed by the command that its error names, which spares the files that are still needed."""

import re
import sys

import pytest

from fleettrio.client.connection import CallFailed
from tests.support.e2e.calls import attach, call, take, wait_state
from tests.support.e2e.files import MIB, digest_of, send_file, take_digests
from tests.support.in_process import InProcessFleet

QUOTA = f"[files]\nstore_bytes = {4 * MIB}\n"


def follow(hint, host):
    command = re.search(r"`fleettrio (files [^`]*)`", " ".join(hint.split()))[1].split()
    listed = host.ok(*command, "--json").json()
    assert host.ok(*command, "--yes", "--json").json() == {**listed, "is_deleted": True}
    return listed["count"]


def test_the_recipients_quota_is_freed():
    with InProcessFleet("alpha", "beta", more=QUOTA) as fleet:
        alpha, beta = fleet
        token = attach(beta, "reader", seen_from=alpha)
        for _ in range(2):
            sent = send_file(alpha, "reader@beta", MIB)
            assert take_digests(beta, token) == [sent]
        refused, _ = send_file(alpha, "reader@beta", MIB)
        assert wait_state(alpha, refused, "failed").reason == "files-quota"
        assert follow(alpha.cli("show", refused).text, beta) == 2
        with pytest.raises(CallFailed) as gone:
            digest_of(beta, sent[0], token)
        assert gone.value.reason == "not-kept"
        sent = send_file(alpha, "reader@beta", MIB)
        assert take_digests(beta, token) == [sent]


def test_the_senders_quota_is_freed_and_open_messages_and_tasks_keep_their_files():
    with InProcessFleet("alpha", standalone=True, more=QUOTA) as fleet:
        (host,) = fleet
        token = attach(host, "reader", role="pool")
        call(
            host,
            "attach",
            name="busy",
            command=[sys.executable, "-c", "import sys, time; sys.stdin.read(); time.sleep(600)"],
        )
        finished, _ = send_file(host, "reader", 3 * MIB)
        take(host, token)
        needed = [send_file(host, to, 1000) for to in ("reader", "busy")]
        needed += [send_file(host, "reader", 1000, after_s=3600.0), send_file(host, "role:pool", 1000, any=True)]
        wait_state(host, needed[1][0], "injected")
        with pytest.raises(CallFailed) as refused:
            send_file(host, "reader", 2 * MIB)
        assert (refused.value.reason, follow(refused.value.hint, host)) == ("files-quota", 1)
        assert [(msg_id, digest_of(host, msg_id)) for msg_id, _ in needed] == needed
        send_file(host, "reader", 2 * MIB)
        assert host.ok("show", finished, "--body").text == "see the file"
