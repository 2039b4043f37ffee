"""Attach, follow and download files through a host's socket. A `token` of None means the operator."""

import hashlib
import itertools
import os

from fleettrio.client.connection import CallFailed
from fleettrio.core.model.envelopes import gateway_of
from fleettrio.core.model.topology import MSG, Binding, Queue, inbox_name
from fleettrio.schema.files import PIECE_BYTES
from fleettrio.testing.raw_client import RawClient
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.broker_admin import message_count, run_as_admin
from tests.support.e2e.calls import call, send, take
from tests.support.e2e.forger import FLEET

MIB = 1024 * 1024


def upload(host, data, name="data.bin", token=None):
    """Upload a file and return the value of `files` that attaches it."""
    with host.client(token) as client:
        for offset in range(0, len(data) or 1, PIECE_BYTES):
            piece = {"size": len(data), "offset": offset, "data": data[offset : offset + PIECE_BYTES]}
            handle = client.call("upload", piece).handle
    return [{"handle": handle, "name": name}]


def send_file(host, to, size, *, token=None, **fields):
    """Send a message with a file of random bytes, and return its id and the file's SHA-256."""
    data = os.urandom(size)
    sent = send(host, to, "see the file", token=token, files=upload(host, data, token=token), **fields)
    return sent.msg_id, hashlib.sha256(data).hexdigest()


def digest_of(host, msg_id, token=None, name="data.bin"):
    """Download an attachment and return its SHA-256."""
    digest = hashlib.sha256()
    with host.client(token) as client:
        for offset in itertools.count(0, PIECE_BYTES):
            if not (data := client.call("download", {"id": msg_id, "name": name, "offset": offset}).data):
                break
            digest.update(data)
    return digest.hexdigest()


def take_digests(host, token, count=1):
    """Take messages with one file each, and return their ids and their files' SHA-256."""
    return [(one.msg_id, digest_of(host, one.msg_id, token, one.files[0].name)) for one in take(host, token, count)]


def transferred(host, msg_id):
    """Return how many bytes of a message's files the host has, or None if it lacks the message."""
    try:
        return call(host, "files", id=msg_id).transferred
    except CallFailed:
        return None


def wait_arrived(host, msg_id, size=0):
    """Wait until the host has the message and at least `size` bytes of its files."""

    def has_arrived():
        done = transferred(host, msg_id)
        return done is not None and done >= size

    wait_until(f"{host.name} has {size} bytes of {msg_id}", has_arrived)


def size_below(folder):
    """Return the total size of the files in a folder tree, which may be changing."""
    total = 0
    for parent, _, names in os.walk(folder):
        for name in names:
            try:
                total += os.stat(os.path.join(parent, name)).st_size
            except FileNotFoundError:
                continue
    return total


def received_size(host):
    return size_below(host.paths.files_dir / "received")


def chunk_gid(host):
    """Return the gid to which the chunks for a host are addressed."""
    return gateway_of(FLEET, host.name)


class HeldChunks:
    """A context manager that makes the broker hold back the chunks for a host. It delivers them all at the end."""

    def __init__(self, fleet, host):
        self._fleet = fleet
        self._queue = inbox_name(host.name, gid := chunk_gid(host))
        self._normal, self._held = Binding(self._queue, MSG, gid), Binding("held-chunks", MSG, gid)

    def __enter__(self):
        self._rebind(self._normal, self._held)
        return self

    def __exit__(self, *_):
        self._rebind(self._held, self._normal)
        self.release(message_count(self._fleet, self._held.queue))

    def _rebind(self, old, new):
        async def rebind(session):
            await session.declare((), (Queue(self._held.queue, {}),), (new,))
            await session.unbind((old,))

        run_as_admin(self._fleet, rebind)

    def release(self, count):
        """Deliver the next chunks, as soon as they have been published."""
        with RawClient(self._fleet.broker.port, self._fleet.vhost) as raw:
            for _ in range(count):
                chunk = wait_until("a chunk is published", lambda: raw.get(self._held.queue))
                assert raw.publish("", self._queue, chunk.properties, chunk.body) == "ack"
