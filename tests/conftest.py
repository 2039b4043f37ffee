"""Settings and fixtures shared by all tests."""

import contextlib
import gc
import os
import secrets
import shutil
import signal
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import hypothesis
import pytest
import structlog

from fleettrio.testing.broker_node import BrokerNode
from tests.support.external_broker import CA_FILE, URIS, ExternalBroker
from tests.support.memory import MEMORY, uses_memory

pytest_plugins = ["tests.support.plugins.forks", "tests.support.plugins.external_broker"]

# Times are printed with a date unless they fall on today. Use a zone where it is noon, so no run is near midnight.
os.environ["TZ"] = f"TEST{time.gmtime().tm_hour - 12:+d}"
time.tzset()

# No deadlines, because CI machines are busy. Fixed seeds, so that runs are repeatable.
hypothesis.settings.register_profile(
    "fleettrio",
    max_examples=100,
    deadline=None,
    derandomize=True,
    suppress_health_check=[hypothesis.HealthCheck.too_slow],
)
hypothesis.settings.load_profile("fleettrio")

_ONE_SCHEDULER = "+S 1:1 +SDcpu 1:1 +SDio 2 +stbt u +swt very_high +swtdio very_high"
"""Options for Erlang. The brokers share the cores, where waking further schedulers takes a quarter of their time."""
_BROKERS: list[BrokerNode | ExternalBroker] = []
_BROKER_MODULES: set[Path] = set()

# The default renderer takes a second for each traceback.
structlog.dev.ConsoleRenderer.get_active().exception_formatter = structlog.dev.plain_traceback

gc.set_threshold(50_000)  # the simulations allocate many short-lived objects

if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    # A shell's background jobs ignore SIGINT and their children inherit that, but some tests send it.
    signal.signal(signal.SIGINT, signal.default_int_handler)
if signal.getsignal(signal.SIGHUP) is signal.SIG_IGN:
    # So it is with SIGHUP under nohup. Unlike an ignored signal, a handler is not inherited.
    signal.signal(signal.SIGHUP, lambda *_: None)


def pytest_itemcollected(item: pytest.Function) -> None:
    """Mark every case of `make test-release`, so that `-m` alone selects a set."""
    is_variant = item.get_closest_marker("release_variants") and any(item.callspec.indices.values())
    if is_variant or item.nodeid.startswith("tests/release/"):
        item.add_marker("release")


def pytest_runtest_setup(item: pytest.Function) -> None:
    if "broker" in item.fixturenames:
        _BROKER_MODULES.add(item.path)


@pytest.fixture(scope="session", autouse=True)
def _homes_in_memory(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """Put the homes of fleets and the broker's data in memory. `tmp_path_in_memory` does that for `tmp_path`."""
    tmp_path_factory.getbasetemp()  # first, so that pytest's own folder is on the disk
    with pytest.MonkeyPatch.context() as patch:
        if uses_memory():
            patch.setattr(tempfile, "tempdir", MEMORY)
        yield


@pytest.fixture(scope="module", autouse=True)
def _freeze_older_objects() -> None:
    """Keep the garbage collector from rescanning the collected tests and the caches of earlier modules."""
    gc.collect()
    gc.freeze()


@pytest.fixture(scope="module", autouse=True)
def _outside_the_checkout(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """Keep daemons from running git in this repository, and from taking it for their agents' project."""
    level = next(part for part in request.path.relative_to(Path(__file__).parent).parts if part != "release")
    has_daemons = level in ("api", "compat", "e2e", "faults")
    with contextlib.chdir(tmp_path_factory.mktemp("cwd") if has_daemons else "."):
        yield


@pytest.fixture(autouse=True)
def _reset_logging() -> Iterator[None]:
    """Keep later tests from logging to a stream that this test has closed."""
    yield
    structlog.reset_defaults()


@pytest.fixture
def home() -> Iterator[Path]:
    """An empty directory whose path is short enough for a Unix socket."""
    with tempfile.TemporaryDirectory(prefix="ft-", dir="/tmp") as folder:
        yield Path(folder)


@pytest.fixture(scope="session")
def broker(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[BrokerNode]:
    """One broker per pytest worker, with TLS on a second port. A test that stops or freezes it must restore it.

    After a failure, `broker.log` is kept in pytest's temporary folder. FLEETTRIO_TEST_BROKER selects a broker that
    already runs instead.
    """
    if uris := os.environ.get(URIS):
        with ExternalBroker(uris, os.environ[CA_FILE]) as external:
            _BROKERS.append(external)
            yield external
        return
    with tempfile.TemporaryDirectory(prefix="broker-") as folder:
        node = BrokerNode(Path(folder), tls=True)
        (node.folder / "rabbitmq-env.conf").write_text(f'SERVER_ADDITIONAL_ERL_ARGS="{_ONE_SCHEDULER}"\n')
        try:
            with node:
                _BROKERS.append(node)
                yield node
                node.kill()  # a clean shutdown takes seconds, and the data is not needed
        finally:
            has_started = node in _BROKERS
            if request.session.testsfailed or not has_started:
                for log in node.folder.glob("*.log"):
                    shutil.copy(log, tmp_path_factory.getbasetemp())


@pytest.fixture(scope="module", autouse=True)
def _delete_virtual_hosts(request: pytest.FixtureRequest) -> Iterator[None]:
    """Delete what a module's fleets leave on the shared broker, which would have to recover it at every restart."""
    yield
    for node in _BROKERS:
        if isinstance(node, ExternalBroker):
            node.delete_created()
        elif request.path in _BROKER_MODULES and node.is_running:
            node.evaluate('[rabbit_vhost:delete(V, <<"tests">>) || V <- rabbit_vhost:list_names(), V =/= <<"/">>].')


@pytest.fixture
def vhost(broker: BrokerNode) -> Iterator[str]:
    """An empty virtual host, in which `guest` may do everything."""
    name = f"test-{secrets.token_hex(4)}"
    broker.add_vhost(name)
    yield name
    broker.delete_vhost(name)


@pytest.fixture
def snapshot(request: pytest.FixtureRequest):
    """Compare text with a file in `snapshots/` next to the test. Run with UPDATE_SNAPSHOTS=1 to rewrite the file."""

    def compare(name: str, text: str) -> None:
        file = request.path.with_name("snapshots") / f"{name}.txt"
        if os.environ.get("UPDATE_SNAPSHOTS") == "1":
            file.parent.mkdir(exist_ok=True)
            file.write_text(text, encoding="utf-8")
        assert text == file.read_text(encoding="utf-8"), "if this change is intended, run with UPDATE_SNAPSHOTS=1"

    return compare
