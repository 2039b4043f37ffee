"""Bridge roots for tests, set up and driven through the real commands."""

import io
import itertools
import json
import os
import subprocess
import sys
from unittest import mock

from msgspec.structs import replace

from fleettrio._util.files import list_messages
from fleettrio.bridge.amq.message import Header, format_message, parse_message
from fleettrio.bridge.amq.root import Root
from fleettrio.bridge.amq.spool import enqueue
from fleettrio.bridge.envelope import encode, sign, signed_bytes
from fleettrio.bridge.keys import read_identity
from fleettrio.bridge.settings import open_bridge
from fleettrio.cli.bridge.main import run
from fleettrio.testing.hosts import clean_environment
from tests.support.cli.fake_daemon import CliResult

_IDS = itertools.count(1)


def message(body=b"hello\n", **fields):
    """Return the header and contents of an AMQ message. Ids ascend."""
    defaults = {"id": f"m{next(_IDS):08}", "sender": "bot", "to": ("claude",), "thread": "p2p/bot__claude"}
    header = Header(schema=1, created="2026-01-01T00:00:00Z", **defaults | fields)
    return header, format_message(header, body)


class Host:
    """A host with its own `FLEETTRIO_HOME`. Calling it runs a bridge command in this process."""

    def __init__(self, folder, name):
        self.name, self.home = name, folder / name
        self.root = Root(self.home / "state" / "amq")
        self.env = {"FLEETTRIO_HOME": str(self.home)}

    def __call__(self, *args, stdin=b"", program=run):
        source, out, err = (
            io.TextIOWrapper(io.BytesIO(data), "utf-8", write_through=True) for data in (stdin, b"", b"")
        )
        with mock.patch.dict(os.environ, self.env), mock.patch.multiple(sys, stdin=source, stdout=out, stderr=err):
            code = program(list(map(str, args)))
        return CliResult(code, out.buffer.getvalue(), err.buffer.getvalue().decode())

    def json(self, *args, code=0, **options):
        result = self(*args, "--json", **options)
        assert result.code == code, result.err
        return json.loads(result.out)

    def start(self, *args, env=None, **options):
        """Start a command as a subprocess."""
        pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        command = [sys.executable, "-m", "fleettrio.bridge", *map(str, args)]
        return subprocess.Popen(command, env=clean_environment() | self.env | (env or {}), **pipes | options)

    @property
    def bridge(self):
        return open_bridge(self.root)

    @property
    def line(self):
        return read_identity(self.root).public_key.line

    def envelope(self, body=b"hello\n", *, destination="far/claude", wire=2, transfer_id=None, **fields):
        """Return a signed envelope without spooling it."""
        header, data = message(body, **fields)
        identity = read_identity(self.root)
        envelope = sign(identity, wire, header.sender, destination, header, data)
        if transfer_id:
            envelope = replace(envelope, transfer_id=transfer_id)
            envelope = replace(envelope, signature=identity.key.sign(signed_bytes(envelope)).signature.hex())
        return encode(envelope)

    def spool(self, body=b"hello\n", *, destination="far/claude", **fields):
        """Spool a message and return its path."""
        header, data = message(body, **fields)
        outbox = self.root.outbox(header.sender)
        enqueue(outbox, header.id, destination, data)
        return outbox / "new" / f"{header.id}.md"

    def bodies(self, handle="claude"):
        """Return the bodies of the undrained messages, sorted."""
        folder = self.root.inbox(handle) / "new"
        return sorted(parse_message((folder / name).read_bytes())[1] for name in list_messages(folder))


def pair(folder, *init_options):
    """Return the hosts `near` and `far`, which trust each other and receive for `claude`."""
    near, far = Host(folder, "near"), Host(folder, "far")
    for host in (near, far):
        host.json("init", "--host", host.name, "--agents", "claude", *init_options)
    for host, other in ((near, far), (far, near)):
        host.json("trust", "add", other.line, "--bot-may-send", "claude")
    return near, far
