"""Hosts for the tests of the Python client that need a daemon's process."""

from collections.abc import Iterator

import pytest

from fleettrio.bench.patches import patched
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import Host
from tests.support.e2e.clients import background, caller, connect, form, new_token, serve  # noqa: F401 - fixtures


@pytest.fixture(scope="module")
def host() -> Iterator[Host]:
    """A standalone host. A test that stops its daemon must start it again."""
    with Fleet(None, "alpha") as fleet:
        yield fleet["alpha"]


@pytest.fixture
def limited_host(tmp_path):
    """Start the daemon of the test's own standalone host with these limits on open files, and return the host."""
    host = Host("alpha", tmp_path / "home")
    host.configure()

    def start(soft, hard):
        host.up(patched(tmp_path, f"import resource\nresource.setrlimit(resource.RLIMIT_NOFILE, ({soft}, {hard}))"))
        return host

    yield start
    host.stop()
