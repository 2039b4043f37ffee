"""Releases before 0.3.0 cannot decrypt. They get plaintext only where that is safe, and never deliver ciphertext."""

import contextlib
import dataclasses
import json
import os
import shlex
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest

from fleettrio._accel import decode_header, leaf_of
from fleettrio.client.connection import CallFailed
from fleettrio.core.model.topology import CONTROL, DLX, MSG, InboxQueue, inbox_queue
from fleettrio.daemon.store.schema import backup_path
from fleettrio.errors import FAILED
from fleettrio.testing.agents.room import TmuxRoom
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.regions import Region, RegionFleet
from fleettrio.testing.waiting import wait_until
from fleettrio.wire.bodies import Failed
from fleettrio.wire.envelope import Kind, decode_envelope
from fleettrio.wire.sealing import Sealer
from tests.compat.releases import BEFORE_0_3, SCHEMAS, installed, restart_with
from tests.support.e2e.broker_admin import replace_queue
from tests.support.e2e.calls import (
    attach,
    call,
    outcome,
    send,
    take,
    take_ids,
    take_texts,
    wait_injected,
    wait_ping,
    wait_state,
)
from tests.support.e2e.forger import raw_client, signer_of, valid_message
from tests.support.e2e.leads import leads
from tests.support.e2e.markers import PRIVATE, PROFILE, allow_spawn, exchange_markers, found_in, marker
from tests.support.e2e.wiretap import TappedBroker, withheld

REQUIRED = {"FLEETTRIO_HOST_ENCRYPTION": "required"}


class MixedFleet(Fleet):
    def _join(self):
        super()._join()
        allow_spawn(self, self["old"], self["new"])


@pytest.fixture(scope="module", params=BEFORE_0_3)
def release(request):
    return request.param


@pytest.fixture(scope="module")
def installation(release):
    return installed(release)


@pytest.fixture(scope="module")
def room():
    with TmuxRoom() as room:
        yield room


@pytest.fixture(scope="module")
def fleet(broker, room, installation):
    """`old` and, at first, `changing` run the release. `old` reports dead letters."""
    with TappedBroker(broker) as tap:
        fleet = MixedFleet(tap, "old", "new", "other", "changing", more=PROFILE, env=room.env)
        for name in ("old", "changing"):
            fleet[name].env["PYTHONPATH"] = str(installation)
        with fleet:
            yield fleet


def attempt(host, to, text):
    """Send a message that may fail at once, and return its id."""
    return call(host, "send", to=[to], body=text.encode()).messages[0].msg_id


def assert_not_sent(fleet, to):
    text = marker()
    done = fleet["new"].cli("send", to, text, "--json")
    assert (done.code, done.json()["messages"][0]["reason"]) == (FAILED, "not-encrypted")
    assert text.encode() not in fleet.broker.readable()


def test_a_released_host_gets_everything_as_plaintext(fleet, tmp_path):
    pair = fleet["new"], fleet["old"]
    refused = [host.status().refused for host in pair]
    markers = exchange_markers(*pair, tmp_path)
    assert found_in(fleet.broker.readable(), markers) == {*PRIVATE, "name"}
    assert [host.status().refused for host in pair] == refused


def test_a_broadcast_is_plaintext_only_while_a_member_needs_that(fleet):
    new, members = fleet["new"], {}
    for name, is_readable in (("other", False), ("old", True)):
        members[name] = attach(fleet[name], "member", groups=["crew"], seen_from=new)
        call(new, "broadcast", group="crew", body=(text := marker()).encode())
        assert [list(take_texts(fleet[host], token)) for host, token in members.items()] == [[text]] * len(members)
        assert (text.encode() in fleet.broker.readable()) == is_readable


def test_a_released_reporter_reports_and_retries_an_encrypted_dead_letter(fleet):
    old, new, other, text = fleet["old"], fleet["new"], fleet["other"], marker()
    token = attach(other, "late", seen_from=new)
    queue, _ = inbox_queue("other", InboxQueue(gid := new.agent("late@other").gid))
    other.stop()
    replace_queue(fleet, queue.name, {"x-dead-letter-exchange": DLX, "x-message-ttl": 200}, (MSG, gid))
    msg_id = attempt(new, "late@other", text)
    assert wait_state(new, msg_id, "expired").reason == "expired"
    assert fleet.broker.published(kind=Kind.FAILED, re=msg_id, host="old")
    wait_until("it is listed", lambda: msg_id in [letter.msg_id for letter in call(old, "dlq_list").letters])
    replace_queue(fleet, queue.name, queue.arguments, (MSG, gid))
    call(old, "dlq_retry", id=msg_id)
    other.up()
    assert take_texts(other, token) == {text: msg_id}
    wait_state(new, msg_id, "drained")
    assert text.encode() not in fleet.broker.readable()


def test_required_exchanges_no_plaintext_with_a_released_host(fleet):
    old, new, other = fleet["old"], fleet["new"], fleet["other"]
    guarded = attach(new, "guarded", seen_from=old)
    tokens = {host: attach(host, "listener", groups=["mixed"], seen_from=new) for host in (old, other)}
    new.stop()
    new.up(REQUIRED)
    try:
        assert_not_sent(fleet, "listener@old")
        call(new, "broadcast", group="mixed", body=(text := marker()).encode())
        assert list(take_texts(other, tokens[other])) == [text]
        refused = wait_state(old, attempt(old, "guarded@new", "plaintext"), "failed")
        assert refused.reason == "refused: not-encrypted at new"
        assert new.cli("claim", f"old:{(key := marker())}").code != 0
        assert found_in(fleet.broker.readable(), {"broadcast": text, "key": key}) == set()
        assert (take(old, tokens[old], 0), take(new, guarded, 0)) == ([], [])
    finally:
        new.stop()
        new.up()


def wait_stored(host, msg_id):
    def is_stored():
        with contextlib.suppress(CallFailed):
            return call(host, "show", id=msg_id).messages

    wait_until(f"{host.name} has stored {msg_id}", is_stored)
    return msg_id


def publish_encrypted(fleet, to, **fields):
    """Publish a message as if `new` had not noticed yet that `old` was rolled back. Return its id once it is stored."""
    old, inner = fleet["old"], valid_message(fleet["new"], to, **fields)
    header, _ = inner.encode()
    readers, leaf = (signer_of(old).public_key,), leaf_of(header, inner.body)
    outer, body = Sealer().seal(decode_envelope(header), header, inner.body, leaf, readers, 0)
    with raw_client(fleet, "new") as raw:
        assert dataclasses.replace(inner, fields=decode_header(outer), body=body).send(raw) == "ack"
    return wait_stored(old, inner.fields["msgId"])


@pytest.mark.parametrize("way", ["pull", "hook"])
def test_a_released_host_hands_out_no_ciphertext(fleet, room, way):
    old, new, name, fields = fleet["old"], fleet["new"], marker(), {}
    if way == "hook":
        agent = room.place()
        wait_until("the agent is on the screen", lambda: "stand-in agent" in room.screen(agent.pane))
        room.tmux("send-keys", "-t", agent.pane, "a draft, which stops injections")
        wait_until("so is its draft", lambda: "a draft" in room.screen(agent.pane))
        fields = {"harness": "claude", "pane": agent.target}
    token = attach(old, name, groups=[name], seen_from=new, **fields)
    gid = new.agent(f"{name}@old").gid
    sent = [publish_encrypted(fleet, gid), publish_encrypted(fleet, f"broadcast.{name}", kind="BROADCAST")]
    plain = wait_stored(old, send(new, f"{name}@old", "plaintext").msg_id)
    if way == "hook":
        event = json.dumps({"hook_event_name": "UserPromptSubmit", "prompt": "hi", "session_id": name})
        shown = call(old, "hook", token, harness="claude", input=event.encode()).stdout
        assert [msg_id for msg_id in (*sent, plain) if msg_id[-8:].encode() in shown] == [plain]
    else:
        assert take_ids(old, token) == [plain]
    assert [outcome(old, msg_id) for msg_id in sent] == [("failed", "claim-undecided")] * 2


@pytest.mark.parametrize("kind", ["REPLY", "ASK"])
def test_a_released_host_gives_no_ciphertext_to_a_waiting_call(fleet, kind):
    old, new, name = fleet["old"], fleet["new"], marker()
    token = attach(old, name, seen_from=new)
    task = send(old, "human@new", token=token).msg_id
    take(new, None)
    with old.client(token) as agent, ThreadPoolExecutor() as pool:
        agent.call("wait", {"ids": [task], "limit_s": 0})  # from now on it counts as listening
        waiting = pool.submit(agent.call, "wait", {"ids": [task]})
        fields = {"re": task} if kind == "REPLY" else {"turnId": "turn"}
        sealed = publish_encrypted(fleet, new.agent(f"{name}@old").gid, kind=kind, **fields)
        call(new, "reply", re=task, body=b"plaintext")
        waited = waiting.result()
        agent.call("confirm", {"cursor": waited.cursor})
        assert agent.call("pull", {}).messages == []
    assert [message.body for message in (*waited.questions, *waited.answers)] == [b"plaintext"]
    # A question stays queued until it expires. It would have failed as `no-waiter` if the agent had not listened.
    assert outcome(old, sealed) == (("failed", "claim-undecided") if kind == "REPLY" else ("waiting", ""))


def try_to_downgrade(fleet, sender, peer, recorded, msg_id):
    """Replay what `peer` published before its upgrade, and forge its refusals of a message."""
    for published in recorded:
        published.replay(fleet)
    sent = fleet.broker.wait_published(msg_id=msg_id)
    with raw_client(fleet, peer.name) as raw:
        for reason in ("undecryptable", "not-encrypted", "unknown-kind", "version"):
            body = Failed(gid=sent.key, leaf=sent.envelope.sealed, reason=f"refused: {reason} at {peer.name}", at=1)
            refusal = valid_message(peer, sender.name, body.to_bytes(), kind="FAILED", re=msg_id)
            for signature in (bytes(64), None):  # with the peer's own key, it is what a release would send
                assert dataclasses.replace(refusal, exchange=CONTROL, sig=signature).send(raw) == "ack"
        assert valid_message(peer, sender.agent(f"human@{sender.name}").gid).send(raw) == "ack"
    wait_state(sender, msg_id, "failed")
    take(sender, None)


def test_an_upgraded_host_gets_no_plaintext_again_until_it_is_forgotten(fleet, release, installation, tmp_path):
    tap, new, host, log = fleet.broker, fleet["new"], fleet["changing"], tmp_path / "injected"
    host.ok("attach", "--name", "worker", "--command", shlex.join(["/bin/sh", "-c", 'cat >> "$0"', str(log)]))
    puller = attach(host, "puller", seen_from=new)
    steps = ("before", "upgraded", "refused", "replayed", "restarted", "pulled", "forgotten")
    texts = {step: marker() for step in steps}

    def send_text(step):
        return send(new, "worker@changing", texts[step]).msg_id

    wait_injected(new, send_text("before"))
    host.stop()  # its last heartbeat has not expired when it is replayed
    recorded = tap.published(host="changing")
    host.env["PYTHONPATH"] = new.env["PYTHONPATH"]
    host.up()
    wait_ping(new, "changing")
    wait_injected(new, send_text("upgraded"))

    with withheld(fleet, host, new.agent("worker@changing").gid):
        refused = send_text("refused")
    host.kill()  # so that no heartbeat corrects what the replays say
    try_to_downgrade(fleet, new, host, recorded, refused)
    call(new, "retry", id=refused)
    waiting = [refused, send_text("replayed")]
    new.stop()
    new.up()
    waiting.append(send_text("restarted"))
    pulled = send(new, "puller@changing", texts["pulled"]).msg_id

    host.ok("restore", str(backup_path(host.paths.store, SCHEMAS[release])))
    restart_with(host, installation)
    # A restored store cannot know whether it has delivered a message before, so nothing ends as `failed`.
    assert [wait_state(new, msg_id, "unconfirmed").reason for msg_id in waiting] == ["ledger-lost"] * 3
    wait_state(new, pulled, "held", "unconfirmed")
    assert take(host, puller, 0) == []
    wait_state(new, pulled, "unconfirmed")
    fleet.wait_heard(new, host)
    assert_not_sent(fleet, "worker@changing")
    assert found_in(tap.readable(), texts) == {"before"}

    new.ok("host", "forget", "changing")
    wait_until("the worker is listed again", lambda: new.agent("worker@changing"))
    wait_injected(new, send_text("forgotten"))
    injected = log.read_bytes()
    assert found_in(injected, texts) == {"before", "upgraded", "forgotten"}
    assert [msg_id for msg_id in waiting if msg_id[-8:].encode() in injected] == []


def test_the_first_message_to_a_released_lead_fails_and_the_second_arrives(broker, room, installation):
    with TappedBroker(broker) as tap, leads(tap, room, installation) as pair:
        alpha, beta, texts = pair.alpha, pair.beta, {"first": marker(), "second": marker()}
        tokens = {host: attach(host, "lead") for host in (alpha, beta)}
        for host in tokens:
            pair.wait_link(host, "connected")

        def send_text(step):
            return call(alpha, "coord", tokens[alpha], coord_id="lead-b", body=texts[step].encode()).messages[0].msg_id

        assert wait_state(alpha, send_text("first"), "failed").reason == "refused: not-authorised at beta"
        second = send_text("second")
        assert take_texts(beta, tokens[beta]) == {texts["second"]: second}
        wait_state(alpha, second, "drained")
        assert found_in(tap.readable(), texts) == {"second"}


def test_encrypted_messages_cross_released_relays(broker, release_0_2, tmp_path):
    class OldRelays(RegionFleet):
        def _join(self):
            super()._join()
            allow_spawn(self, self.relay("east"), self["alpha"])

    regions = Region("east", ["alpha"]), Region("west", ["beta"], "east")
    with TappedBroker(broker) as tap:
        fleet = OldRelays(tap, *regions, proxied=False, more=f"{PROFILE}[limits]\nbody_bytes = 1048576\n")
        for region in regions:
            fleet[region.relay].env["PYTHONPATH"] = str(release_0_2)
        with fleet:
            alpha, beta = fleet["alpha"], fleet["beta"]
            markers = exchange_markers(alpha, beta, tmp_path)
            assert found_in(tap.readable(), markers) == {"name"}

            token = attach(beta, "reader", seen_from=alpha)
            too_large = send(alpha, "reader@beta", os.urandom(1024 * 1024)).msg_id
            fitting = send(alpha, "reader@beta", os.urandom(1020 * 1024)).msg_id
            assert take_ids(beta, token) == [fitting]
            alpha.stop()  # that relay has no room for the encryption and reports nothing, so alpha has to ask
            alpha.up()
            wait_until("alpha knows that it is missing", lambda: outcome(alpha, too_large)[1] == "absent")

            gid = alpha.agent("reader@beta").gid
            west = SimpleNamespace(broker=broker, vhost=fleet.vhosts["west"])
            replace_queue(west, "full", {"x-max-length": 0, "x-overflow": "reject-publish"}, (MSG, gid))
            with withheld(west, beta, gid):
                assert wait_state(alpha, attempt(alpha, "reader@beta", "no room"), "failed").reason == "inbox-full"
