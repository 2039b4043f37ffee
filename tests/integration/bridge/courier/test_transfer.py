"""`push` and `poll` against a rendezvous process."""

import json
import resource
import signal
import sys

import pytest

from fleettrio._util.files import list_names
from fleettrio._util.observe import FAILPOINT_EXIT, FAILPOINT_VARIABLE
from fleettrio.bridge.rendezvous.protocol import format_batch
from fleettrio.errors import FAILED
from fleettrio.testing.rendezvous import RendezvousProcess
from tests.support.bridge import pair
from tests.support.rendezvous import response

NOTHING = {"applied": [], "refused": []}


def delivered(result):
    return [each["receipt"]["source_message_id"] for each in result["applied"] if not each["receipt"].get("replayed")]


def reasons(result):
    return [each["reason"] for each in result["refused"]]


def forged(envelope):
    return json.dumps(json.loads(envelope) | {"signature": "0" * 128}).encode()


def consume(host):
    """Take the messages away, so that a second delivery would be visible."""
    bodies = host.bodies()
    for file in (host.root.inbox("claude") / "new").iterdir():
        file.unlink()
    return bodies


def exit_code(host, command, **options):
    process = host.start(command, **options)
    assert b"Traceback" not in process.communicate(timeout=60)[1]
    return process.returncode


def test_order_is_kept_across_batches_and_a_killed_rendezvous(server, hosts):
    near, far = hosts
    ids = [near.spool().stem for _ in range(25)]
    for receipt in near.json("push")["pushed"]:
        assert near.root.receipt(receipt["transfer_id"], "transport_accepted").exists()
    server.kill()
    ids += [near.spool().stem for _ in range(20)]
    failed = near("push")
    assert failed.code == FAILED
    assert server.prefix not in failed.err
    server.start()
    near.json("push")
    assert delivered(far.json("poll")) == ids
    server.kill()
    server.start()
    assert far.json("poll") == NOTHING
    assert list_names(near.root.outbox("bot") / "new") == list_names(far.root.uncertain) == []


def test_push_again_after_an_ack_delivers_only_what_is_missing(hosts, http):
    near, far = hosts
    first, second = near.spool(), near.spool()
    lost = near.json("push")["pushed"][1] | {"stage": "destination_maildir_committed"}
    http.post(f"/v1/transfers/{lost['transfer_id']}/ack", json={"receipt": lost})
    assert delivered(far.json("poll")) == [first.stem]
    assert near.json("push")["pushed"] == []
    assert len(near.json("push", "--again")["pushed"]) == 2
    assert delivered(far.json("poll")) == [second.stem]


@pytest.mark.parametrize("part", ["request", "response"])
def test_lost_push_and_lost_ack_deliver_once(hosts, network, part):
    near, far = hosts
    paths = [near.spool(b"1\n"), near.spool(b"2\n")]
    network.lose_once("/transfers", part)
    near.json("push", code=FAILED)
    assert all(path.exists() for path in paths)
    near.json("push")
    network.lose_once("/ack", part)
    assert delivered(far.json("poll", code=FAILED)) == [path.stem for path in paths]
    assert consume(far) == [b"1\n", b"2\n"]
    assert len(far.json("poll")["applied"]) == (2 if part == "request" else 0)
    assert (far.bodies(), list_names(far.root.uncertain), far.json("poll")) == ([], [], NOTHING)


@pytest.mark.parametrize("step", ["published", "acknowledged"])
def test_killed_couriers_deliver_once(hosts, step):
    near, far = hosts
    near.spool(b"1\n")
    near.spool(b"2\n")
    bodies = []
    for host, point in ((near, "pushed"), (far, step)):
        assert exit_code(host, "run", env={FAILPOINT_VARIABLE: f"bridge-{point}"}) == FAILPOINT_EXIT
        bodies += consume(far)
        host.json("push")
    far.json("poll")
    assert bodies + far.bodies() == [b"1\n", b"2\n"]
    assert list_names(far.root.uncertain) == []


def test_couriers_that_cannot_write_deliver_once(hosts):
    near, far = hosts
    path = near.spool()
    full = {"preexec_fn": lambda: resource.setrlimit(resource.RLIMIT_FSIZE, (0, 0))}
    assert exit_code(near, "push", **full) == exit_code(far, "poll", **full) == FAILED
    assert (path.exists(), far.bodies()) == (True, [])
    far.json("poll")
    assert consume(far) == [b"hello\n"]
    near.json("push")
    far.json("poll")
    assert (path.exists(), far.bodies()) == (False, [])


def test_rendezvous_that_cannot_write_accepts_nothing_and_recovers(tmp_path):
    limited_until_sigusr1 = (
        "import runpy, signal; from resource import *; before = getrlimit(RLIMIT_FSIZE); "
        "setrlimit(RLIMIT_FSIZE, (200_000, before[1])); "
        "signal.signal(signal.SIGUSR1, lambda *_: setrlimit(RLIMIT_FSIZE, before)); "
        "runpy.run_module('fleettrio.bridge', run_name='__main__')"
    )
    with RendezvousProcess(tmp_path, program=[sys.executable, "-B", "-c", limited_until_sigusr1]) as server:
        near, far = pair(tmp_path, "--rendezvous", server.url, "--ca-file", server.ca_file)
        ids = [near.spool(b"x" * size).stem for size in (1, 300_000, 1)]
        assert [len(near.json("push", code=FAILED)["pushed"]) for _ in range(3)] == [1, 0, 0]
        assert delivered(far.json("poll")) == ids[:1]
        server.process.send_signal(signal.SIGUSR1)
        near.json("push")
        assert delivered(far.json("poll")) == ids[1:]
    assert len(server.log.read_text().splitlines()) == 1


def test_refused_envelopes_do_not_delay_good_ones(hosts, http):
    near, far = hosts
    good = near.envelope(b"good\n", id="good")
    oversized = json.dumps(json.loads(near.envelope()) | {"payload_b64": "A" * 13_000_000}).encode()
    for item in (*(forged(near.envelope()) for _ in range(45)), oversized, forged(good), good):
        http.post("/v1/transfers", content=item).raise_for_status()
    result = far.json("poll", code=FAILED)
    assert reasons(result)[:47] == ["signature"] * 45 + ["too-large", "signature"]
    assert delivered(result) == ["good"]
    near.spool(b"later\n")
    near.json("push")
    far("poll")
    assert far.bodies() == [b"good\n", b"later\n"]


def test_server_that_repeats_unparsable_items_does_not_stop_delivery(hosts, network):
    near, far = hosts
    batch = format_batch([b"[" * 100_000 + b"]" * 100_000, b'{"a":"\xff"}', near.envelope(), near.envelope()[:-30]])
    network.respond = lambda request: [response(batch)] if request.command == "GET" else network.forward(request)
    assert reasons(far.json("poll", code=FAILED))[:3] == ["malformed", "malformed", "truncated"]
    assert far.bodies() == [b"hello\n"]


def test_source_allow_list_applies_to_polls(hosts):
    near, far = hosts
    path = near.spool()
    near.json("push")
    assert reasons(far.json("poll", "--allow-source-host", "other", code=FAILED)) == ["host-not-allowed"]
    assert delivered(far.json("poll")) == [path.stem]


def test_rejected_push_does_not_block_the_spool(hosts, network):
    near, far = hosts
    network.respond = lambda request: [response(b"", 413)] if len(request.body) > 5000 else network.forward(request)
    *before, large, after = (near.spool(b"x" * size) for size in (1, 1, 5000, 1))
    assert reasons(near.json("push", code=FAILED)) == ["rejected"]
    assert delivered(far.json("poll")) == [path.stem for path in (*before, after)]
    assert large.exists()


@pytest.mark.parametrize(
    ("offered", "allowed", "sizes"),
    [(True, True, [1, 2, 3]), (False, False, [1] * 6), (True, False, [1, 2, 1, 1, 3, 1, 1, 1])],
    ids=["offered", "not offered", "blocked by a proxy"],
)
def test_requests_are_batched_only_where_that_works(hosts, network, offered, allowed, sizes):
    def respond(request):
        seen.append(lines := len(request.body.splitlines()))
        return network.forward(request) if allowed or lines < 2 else [response(b"", 403)]

    near, far = hosts
    seen, network.respond, network.offers_batches = [], respond, offered
    ids = [near.spool().stem for _ in range(3)]
    near.json("push")
    assert delivered(far.json("poll")) == ids
    assert list(filter(None, seen)) == sizes


@pytest.mark.parametrize("command", ["push", "poll", "run"])
def test_command_without_a_rendezvous_points_to_export(tmp_path, command):
    result = pair(tmp_path)[0](command)
    assert result.code == FAILED
    assert "`export`" in result.err
