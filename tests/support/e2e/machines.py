"""Hosts with an empty home, for tests that build a fleet with `up --with-broker`, `invite` and `join`."""

import contextlib
import socket
import tempfile
from pathlib import Path

from fleettrio.testing.hosts import Host


@contextlib.contextmanager
def machine(name):
    with tempfile.TemporaryDirectory(prefix="ft-") as folder:
        host = Host(name, Path(folder))
        try:
            yield host
        finally:
            host.cli("down")


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as server:
        return server.getsockname()[1]


def invite(owner, name, *options):
    return owner.ok("invite", name, *options).text.strip()
