"""Altered copies, guessed bodies and replaced keys, between real daemons on a real broker."""

import dataclasses
import time

import msgspec
import pytest

from fleettrio._accel import decode_header, leaf_of
from fleettrio.core.model.topology import CONTROL, DLX, MSG, InboxQueue, inbox_queue
from fleettrio.errors import FAILED, Undecryptable
from fleettrio.identity.keys import read_host_key
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.steady_traffic import SteadyTraffic
from fleettrio.testing.waiting import wait_until
from fleettrio.wire.envelope import encode_envelope
from fleettrio.wire.gids import HUMAN_SALT, derive_gid
from fleettrio.wire.sealing import Opener, Sealer
from tests.support.e2e.broker_admin import NO_RESTORES, message_count, replace_queue
from tests.support.e2e.calls import attach, call, outcome, send, take, take_ids, take_texts, wait_ping, wait_state
from tests.support.e2e.files import chunk_gid, take_digests
from tests.support.e2e.forger import FLEET, ForgedMessage, raw_client, signer_of, valid_message
from tests.support.e2e.markers import MarkedFile, marker
from tests.support.e2e.rotation import progress, wait_progress
from tests.support.e2e.wiretap import TappedBroker, withheld


@pytest.fixture(scope="module")
def tap(broker):
    with TappedBroker(broker) as tap:
        yield tap


@pytest.fixture(scope="module")
def fleet(tap):
    """alpha sends and reports dead letters. beta's key changes."""
    with Fleet(tap, "alpha", "beta", "gamma", more="", env=NO_RESTORES) as fleet:
        yield fleet


@pytest.fixture
def own_fleet(tap):
    with Fleet(tap, "alpha", "beta", "delta", more="", env=NO_RESTORES) as fleet:
        yield fleet


class Reader:
    """A new pull agent on beta, to which alpha's operator sends."""

    def __init__(self, fleet):
        self.fleet, self.alpha, self.beta = fleet, fleet["alpha"], fleet["beta"]
        self.token = attach(self.beta, name := marker(), seen_from=self.alpha)
        self.address = f"{name}@beta"
        self.gid = self.alpha.agent(self.address).gid
        wait_until("the inbox is open", lambda: self.beta.agent(self.address).inbox == "open")

    def send(self, text):
        """Send a message and return it as the broker saw it."""
        return self.fleet.broker.wait_published(msg_id=send(self.alpha, self.address, text).msg_id)

    def intercept(self, text):
        with withheld(self.fleet, self.beta, self.gid):
            return self.send(text)

    def refusals_of(self, forged):
        """Publish a message, check that only the next one is delivered, and return the reasons that beta counted."""
        before = self.beta.status().refused
        with raw_client(self.fleet) as raw:
            assert forged.send(raw) == "ack"
        following = self.send(marker())
        assert take_ids(self.beta, self.token) == [following.envelope.msg_id]
        return [reason for reason, count in self.beta.status().refused.items() if count > before.get(reason, 0)]


@pytest.fixture
def reader(fleet):
    return Reader(fleet)


def opened(published, seed):
    """Return the inner envelope, header and body."""
    return Opener([seed]).open(published.envelope, published.headers.fleet, published.body)


def seed_of(host):
    return read_host_key(host.paths).seed_bytes


def copy_of(published, signer, *, keep_signature=False, body=None, **fields):
    """Return a copy of a message with another body or other header fields, signed again unless `keep_signature`."""
    headers = published.headers
    return ForgedMessage(
        fields={**decode_header(headers.fleet), **fields},
        body=published.body if body is None else body,
        signer=signer,
        sig=headers.sig if keep_signature else None,
    )


def flipped(data, index):
    changed = bytearray(data)
    changed[index] ^= 1
    return bytes(changed)


def test_altered_copies_are_refused_and_the_original_arrives_once(fleet, reader):
    original, other = reader.intercept("original"), reader.intercept("other")
    alpha, gamma, body = signer_of(fleet["alpha"]), signer_of(fleet["gamma"]), original.body
    alterations = {
        "reader's key": {"body": flipped(body, 2)},
        "wrapped key": {"body": flipped(body, 50)},
        "nonce": {"body": flipped(body, 100)},
        "ciphertext": {"body": flipped(body, -100)},
        "tag": {"body": flipped(body, -1)},
        "cut off": {"body": body[:60]},
        "swapped body": {"body": other.body},
        "false leaf": {"sealed": other.envelope.sealed},
        "other expiry": {"expiresAt": original.envelope.expires_at - 1},
    }
    for name, changes in alterations.items():
        assert reader.refusals_of(copy_of(original, alpha, keep_signature=True, **changes)) == ["signature"], name
        assert reader.refusals_of(copy_of(original, alpha, **changes)) == ["undecryptable"], name

    as_gamma = {"host": "gamma", "from": derive_gid(FLEET, "gamma", HUMAN_SALT)}
    assert reader.refusals_of(copy_of(original, gamma, **as_gamma)) == ["undecryptable"]

    # The sender itself could encrypt another text under the leaf that receipts will quote.
    envelope, header, _ = opened(original, seed_of(reader.beta))
    readers = (signer_of(reader.beta).public_key,)
    outer, sealed = Sealer().seal(envelope, header, b"another text", original.envelope.sealed, readers, time.time())
    forged = ForgedMessage(fields=decode_header(outer), body=sealed, signer=alpha)
    assert reader.refusals_of(forged) == ["undecryptable"]

    msg_id = original.envelope.msg_id
    wait_ping(reader.alpha, "beta")  # the answer follows the refusals
    # The original is withheld, so the reason is `absent` once alpha has queried it.
    assert outcome(reader.alpha, msg_id) in {("waiting", ""), ("waiting", "absent")}
    # Only the signature differs, so the sender may take this refusal for its own copy's, until the receipt arrives.
    assert reader.refusals_of(copy_of(original, gamma)) == ["signature"]
    original.replay(fleet)
    assert take_texts(reader.beta, reader.token) == {"original": msg_id}
    wait_state(reader.alpha, msg_id, "drained")
    assert reader.refusals_of(copy_of(original, alpha)) == []


def test_a_kind_that_is_never_encrypted_is_malformed_if_it_claims_to_be(fleet):
    beta = fleet["beta"]
    before = beta.status().refused.get("malformed", 0)
    forged = valid_message(fleet["alpha"], "beta", kind="ROSTER_ASK", sealed=bytes(32))
    with raw_client(fleet) as raw:
        assert dataclasses.replace(forged, exchange=CONTROL).send(raw) == "ack"
    wait_until("it is refused", lambda: beta.status().refused.get("malformed", 0) == before + 1)


def test_a_question_from_a_host_that_was_just_rolled_back_is_refused(fleet, reader):
    """The answer would be encrypted, and a release gives an answer to its asker without checking the claim."""
    question = valid_message(fleet["alpha"], reader.gid, kind="ASK", turnId="turn")
    del question.fields["opens"]
    assert reader.refusals_of(question) == ["not-encrypted"]


def test_a_correct_guess_is_treated_like_a_wrong_one(fleet, reader):
    original = reader.send("yes")
    take(reader.beta, reader.token)
    envelope, header, _ = opened(original, seed_of(reader.beta))
    guessed_header = encode_envelope(msgspec.structs.replace(envelope, blind=None))

    def unsigned(header, body):
        return ForgedMessage(fields=decode_header(header), body=body, signer=None, sig=bytes(64))

    assert leaf_of(header, b"yes") == original.envelope.sealed != leaf_of(guessed_header, b"yes")
    assert [reader.refusals_of(unsigned(guessed_header, guess)) for guess in (b"yes", b"no")] == [["signature"]] * 2
    # With the secret, the guesses differ: the correct one is acknowledged as a duplicate.
    assert [reader.refusals_of(unsigned(header, guess)) for guess in (b"yes", b"no")] == [[], ["signature"]]
    assert opened(reader.send("yes"), seed_of(reader.beta))[0].blind != envelope.blind


def test_a_dead_letter_stays_encrypted_and_can_be_retried(fleet, tap, reader):
    alpha, beta, text = reader.alpha, reader.beta, marker()
    queue, _ = inbox_queue("beta", InboxQueue(reader.gid))
    beta.stop()
    replace_queue(fleet, queue.name, {"x-dead-letter-exchange": DLX, "x-message-ttl": 200}, (MSG, reader.gid))
    msg_id = call(alpha, "send", to=[reader.address], body=text.encode()).messages[0].msg_id
    assert wait_state(alpha, msg_id, "unknown").reason == "expired"
    wait_until("it is listed", lambda: msg_id in [one.msg_id for one in call(alpha, "dlq_list", limit=1000).letters])
    replace_queue(fleet, queue.name, queue.arguments, (MSG, reader.gid))
    alpha.ok("dlq", "retry", msg_id)
    beta.up()
    assert take_texts(beta, reader.token) == {text: msg_id}
    wait_state(alpha, msg_id, "drained")
    sent, dead, retried = tap.published(msg_id=msg_id)
    assert sent.body == dead.body == retried.body
    assert retried.headers.dead == "retried"
    assert text.encode() not in tap.readable()


@pytest.mark.release
def test_dead_letters_reveal_no_file_and_only_the_message_is_kept(fleet, tap, reader):
    alpha, beta, file = reader.alpha, reader.beta, MarkedFile(reader.alpha)
    queues = {gid: inbox_queue("beta", InboxQueue(gid))[0] for gid in (reader.gid, chunk_gid(beta))}
    before = {one.msg_id for one in call(alpha, "dlq_list", limit=1000).letters}
    beta.stop()
    for gid, queue in queues.items():
        replace_queue(fleet, queue.name, {"x-dead-letter-exchange": DLX, "x-message-ttl": 200}, (MSG, gid))
    msg_id = call(alpha, "send", to=[reader.address], body=b"", files=file.files).messages[0].msg_id
    assert wait_state(alpha, msg_id, "unknown").reason == "expired"
    wait_until("the chunks are dead letters", lambda: not message_count(fleet, queues[chunk_gid(beta)].name))
    wait_until("it is listed", lambda: msg_id in [one.msg_id for one in call(alpha, "dlq_list", limit=1000).letters])
    for gid, queue in queues.items():
        replace_queue(fleet, queue.name, queue.arguments, (MSG, gid))
    beta.up()
    assert {one.msg_id for one in call(alpha, "dlq_list", limit=1000).letters} - before == {msg_id}
    alpha.ok("dlq", "retry", msg_id)
    assert take_digests(beta, reader.token) == [(msg_id, file.digest)]
    assert not file.is_revealed_by(tap.readable())


def test_a_revoked_key_opens_no_later_broadcast(own_fleet, tap):
    alpha, beta, delta = own_fleet
    token = attach(beta, "member", groups=["crew"], seen_from=alpha)

    def broadcast(text):
        msg_id = call(alpha, "broadcast", group="crew", body=text.encode()).messages[0].msg_id
        assert take_texts(beta, token) == {text: msg_id}
        return tap.wait_published(msg_id=msg_id)

    stolen, before = Opener([seed_of(delta)]), broadcast("before")
    assert stolen.open(before.envelope, before.headers.fleet, before.body)[2] == b"before"
    alpha.ok("host", "revoke", "delta", "--yes")
    delta.stop()
    after = broadcast("after")
    # The earlier key table would open it if only the table, and not the content key, had changed.
    table_size = {item: 2 + 88 * int.from_bytes(item.body[:2]) for item in (before, after)}
    for body in (after.body, before.body[: table_size[before]] + after.body[table_size[after] :]):
        with pytest.raises(Undecryptable):
            stolen.open(after.envelope, after.headers.fleet, body)


def test_rotation_loses_nothing_and_a_message_for_a_retired_key_can_be_retried(fleet, tap, reader):
    alpha, beta, old_seed = reader.alpha, reader.beta, seed_of(reader.beta)
    early, late = reader.intercept("early"), reader.intercept("late")
    with SteadyTraffic(alpha, beta, "one") as there, SteadyTraffic(beta, alpha, "two") as back:
        there.wait_flowing()
        progress(beta, start=True)
        wait_progress(beta, state="overlap", generation=2)
        there.wait_flowing()
        back.wait_flowing()
    assert (there.violations(), back.violations()) == ({}, {})
    assert b"number=" not in tap.readable()

    beta.stop()
    beta.up()
    early.replay(fleet)
    assert list(take_texts(beta, reader.token)) == ["early"]

    progress(beta, start=True, retire=True)
    wait_progress(beta, state="idle", generation=2)
    late.replay(fleet)
    following = reader.send("next")
    assert list(take_texts(beta, reader.token)) == ["next"]
    with pytest.raises(Undecryptable):
        opened(following, old_seed)
    msg_id = late.envelope.msg_id
    failed = wait_state(alpha, msg_id, "failed")
    assert (failed.reason, failed.exit_code) == ("refused: undecryptable at beta", FAILED)

    alpha.ok("send", "--retry", msg_id)
    assert take_texts(beta, reader.token) == {"late": msg_id}
    wait_state(alpha, msg_id, "drained")
    assert reader.refusals_of(copy_of(late, signer_of(alpha))) == [], "the first attempt is now a duplicate"
