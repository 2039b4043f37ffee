"""Invalid names and sizes, other hosts' files, quotas and full disks each give a named refusal or hold."""

import contextlib
import dataclasses
import hashlib
import os
import secrets
import shlex
import struct
from pathlib import Path

import pytest
from nacl.signing import SigningKey

from fleettrio._accel import encode_header, leaf_of
from fleettrio.client.connection import CallFailed
from fleettrio.core.model.topology import CONTROL
from fleettrio.daemon.store.files.blobs import SPARE_BYTES
from fleettrio.identity.keys import read_host_key
from fleettrio.schema.files import PIECE_BYTES
from fleettrio.testing import hosts
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.waiting import wait_until
from fleettrio.wire.envelope import decode_envelope
from fleettrio.wire.files import CHUNK_BYTES, Chunk, ChunkRange, Content, Want
from fleettrio.wire.gids import GATEWAY_SALT
from fleettrio.wire.sealing import Sealer
from tests.support.e2e.broker_admin import NO_RESTORES
from tests.support.e2e.calls import attach, call, send, take, take_ids, wait_state, wait_status_text
from tests.support.e2e.files import (
    MIB,
    HeldChunks,
    chunk_gid,
    digest_of,
    received_size,
    send_file,
    size_below,
    take_digests,
    upload,
    wait_arrived,
)
from tests.support.e2e.forger import raw_client, valid_message
from tests.support.e2e.wiretap import TappedBroker


@pytest.fixture(scope="module")
def fleet(broker):
    """beta receives. The tests publish in the name of gamma, whose daemon knows none of their messages."""
    with TappedBroker(broker) as tap, Fleet(tap, "alpha", "beta", "gamma", env=NO_RESTORES) as fleet:
        yield fleet


class Reader:
    """A new pull agent on beta."""

    def __init__(self, fleet):
        self.host, name = fleet["beta"], f"reader-{secrets.token_hex(3)}"
        self.token, self.address = attach(self.host, name, seen_from=fleet["alpha"]), f"{name}@beta"
        self.gid = self.host.agent(self.address).gid


@pytest.fixture
def reader(fleet):
    return Reader(fleet)


@pytest.fixture(scope="module")
def idle_reader(fleet):
    """A reader that the tests share, because nothing is delivered to it."""
    return Reader(fleet)


def entry(name, data, size=None):
    """Encode an entry of the `files` field without checking it."""
    return struct.pack(">32sQB", hashlib.sha256(data).digest(), len(data) if size is None else size, len(name)) + name


def publish(fleet, recipient, message):
    """Seal a message for a host, publish it, and return its id."""
    header = encode_header({**message.fields, "blind": os.urandom(16)})
    key = bytes(SigningKey(read_host_key(recipient.paths).seed_bytes).verify_key)
    outer, body = Sealer().seal(decode_envelope(header), header, message.body, leaf_of(header, message.body), (key,), 0)
    with raw_client(fleet, "gamma") as raw:
        assert dataclasses.replace(message, header=outer, body=body).send(raw) == "ack"
    return message.fields["msgId"]


def from_gateway(host, kind, to, body):
    return valid_message(host, to, body, kind=kind, fromSalt=GATEWAY_SALT, **{"from": chunk_gid(host)})


def publish_chunk(fleet, digest, size, data):
    body = Chunk(Content(digest, size), 0, data).to_bytes()
    publish(fleet, fleet["beta"], from_gateway(fleet["gamma"], "CHUNK", chunk_gid(fleet["beta"]), body))


@contextlib.contextmanager
def refused(host, reason):
    before = host.status().refused.get(reason, 0)
    yield
    wait_until(f"{host.name} refuses it as {reason}", lambda: host.status().refused.get(reason, 0) > before)


@pytest.mark.parametrize("name", [b"../x", b"/etc/x", b"a\x1b[2Jb", b"a\nb", b"a\0b", b".bashrc", b"-rf", b""])
def test_recipient_refuses_an_unsafe_name(fleet, idle_reader, name):
    with refused(idle_reader.host, "invalid-files"):
        publish(fleet, idle_reader.host, valid_message(fleet["gamma"], idle_reader.gid, files=entry(name, b"")))
    assert take(idle_reader.host, idle_reader.token, 0) == []


def test_sender_rewrites_an_unsafe_name(fleet, reader):
    alpha = fleet["alpha"]
    files = [file for name in ("../x", "a\x1b[2Jb.log", "X") for file in upload(alpha, b"text", name)]
    send(alpha, reader.address, files=files)
    (message,) = take(reader.host, reader.token)
    assert [file.name for file in message.files] == ["x", "a_[2Jb.log", "X-2"]


def test_false_size_fails_the_message(fleet, reader):
    gamma, data = fleet["gamma"], os.urandom(1000)
    digest, before = hashlib.sha256(data).digest(), received_size(reader.host)
    with refused(reader.host, "malformed"):
        publish_chunk(fleet, digest, 10, data)
    gamma.stop()  # it would report the file as missing
    try:
        msg_id = publish(fleet, reader.host, valid_message(gamma, reader.gid, files=entry(b"short", data, 10)))
        wait_until("it has arrived", lambda: call(reader.host, "inbox", reader.token).messages)
        publish_chunk(fleet, digest, 10, data[:10])
        assert wait_state(reader.host, msg_id, "failed").reason == "file-corrupt"
    finally:
        gamma.up()
    assert received_size(reader.host) == before


def test_naming_another_hosts_digest_does_not_give_its_file(fleet, reader):
    alpha, data = fleet["alpha"], os.urandom(1000)
    original = send(alpha, reader.address, files=upload(alpha, data)).msg_id
    assert take_ids(reader.host, reader.token) == [original]
    msg_id = publish(fleet, reader.host, valid_message(fleet["gamma"], reader.gid, files=entry(b"data.bin", data)))
    wait_until("it has arrived", lambda: call(reader.host, "inbox", reader.token, all=True).messages[1:])
    assert wait_state(reader.host, msg_id, "failed").reason == "file-missing"
    with pytest.raises(CallFailed):
        digest_of(reader.host, msg_id, reader.token)


def test_only_the_recipients_host_is_served(fleet, reader):
    alpha, gamma = fleet["alpha"], fleet["gamma"]
    msg_id, _ = send_file(alpha, reader.address, CHUNK_BYTES)
    want = Want(msg_id=msg_id, gid=reader.gid, received=0, ranges=(ChunkRange(file=0, first=0, count=1),))
    request = from_gateway(gamma, "WANT", "alpha", want.to_bytes())
    publish(fleet, alpha, dataclasses.replace(request, exchange=CONTROL))
    fleet.broker.wait_published(kind="NO_FILES", to="gamma", trace_id=request.fields["traceId"])
    assert fleet.broker.published(kind="CHUNK", to=chunk_gid(gamma)) == []
    assert take_ids(reader.host, reader.token) == [msg_id]


@contextlib.contextmanager
def restarted(fleet, host, **settings):
    host.stop()
    host.up({f"FLEETTRIO_{key.upper()}": str(value) for key, value in settings.items()})
    try:
        yield
    finally:
        host.stop()
        host.up()
        fleet.wait_heard()


@pytest.mark.release_variants
@pytest.mark.parametrize(
    "limit", [{"files_store_bytes": 3 * MIB}, {"files_message_bytes": MIB}], ids=["store", "message"]
)
def test_exceeded_quota_fails_the_message_and_a_new_one_succeeds_with_more_room(broker, limit):
    with Fleet(broker, "alpha", "beta") as fleet:  # the files of other tests would count towards the quota
        (alpha, beta), reader = fleet, Reader(fleet)
        with restarted(fleet, beta, **limit):
            msg_id, _ = send_file(alpha, reader.address, 2 * MIB)
            assert wait_state(alpha, msg_id, "failed").reason == "files-quota"
            small = send_file(alpha, reader.address, 1000)
            assert take_digests(beta, reader.token) == [small]
        sent = send_file(alpha, reader.address, 2 * MIB)
        assert take_digests(beta, reader.token) == [sent]


@pytest.mark.release
def test_low_body_limit_does_not_apply_to_chunks(fleet, reader):
    with restarted(fleet, reader.host, limits_body_bytes=1024):
        sent = send_file(fleet["alpha"], reader.address, MIB)
        assert take_digests(reader.host, reader.token) == [sent]


@contextlib.contextmanager
def small_disk(host, monkeypatch):
    """Restart a host with a tmpfs for its files, in its own mount namespace. Yield a file that can fill it."""
    folder = host.paths.files_dir
    folder.mkdir(mode=0o700, exist_ok=True)
    script = f'mount -t tmpfs -o size={SPARE_BYTES + 8 * MIB},mode=0700 tmpfs {shlex.quote(str(folder))} && exec "$@"'
    host.stop()
    with monkeypatch.context() as patch:
        patch.setattr(
            hosts, "COMMAND", ("unshare", "--map-root-user", "--mount", "sh", "-c", script, "sh", *hosts.COMMAND)
        )
        host.up()
    try:
        yield Path(f"/proc/{host.pid}/root{folder}/filler")
    finally:
        host.stop()
        host.up()


def fill(file):
    with file.open("wb", buffering=0) as opened, pytest.raises(OSError, match="No space left"):
        opened.writelines([bytes(MIB)] * 1000)


@pytest.mark.release
def test_full_disk_fails_a_new_message_and_holds_one_in_transfer_until_there_is_space(fleet, reader, monkeypatch):
    alpha, beta = fleet["alpha"], fleet["beta"]
    with small_disk(beta, monkeypatch) as filler:
        with HeldChunks(fleet, beta) as chunks:
            msg_id, digest = send_file(alpha, reader.address, MIB)
            wait_arrived(beta, msg_id)
            chunks.release(1)
            wait_arrived(beta, msg_id, 1)
            fill(filler)
        wait_status_text(beta, msg_id, "No space left")
        assert take(beta, reader.token, 0) == []
        too_late, _ = send_file(alpha, reader.address, 1000)
        assert wait_state(alpha, too_late, "failed").reason == "files-quota"
        filler.unlink()
        assert take_digests(beta, reader.token) == [(msg_id, digest)]


@pytest.mark.release
def test_full_disk_fails_an_upload_and_keeps_none_of_it(fleet, reader, monkeypatch):
    alpha, piece = fleet["alpha"], {"size": 3 * PIECE_BYTES, "data": bytes(PIECE_BYTES)}
    with small_disk(alpha, monkeypatch) as filler, alpha.client() as client:
        client.call("upload", piece)
        fill(filler)
        for offset, reason in ((PIECE_BYTES, "disk"), (0, "files-quota")):
            with pytest.raises(CallFailed) as caught:
                client.call("upload", {**piece, "offset": offset})
            assert caught.value.reason == reason
        filler.unlink()
        assert size_below(filler.parent) == 0
        sent = send_file(alpha, reader.address, 6 * MIB)
        assert take_digests(reader.host, reader.token) == [sent]
