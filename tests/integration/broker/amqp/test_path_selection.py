"""A session uses the fast path only with the exact library versions that it was tested against."""

import importlib.metadata
import re
import tomllib
from types import SimpleNamespace
from typing import Any, cast

import pytest
import trio
from aiormq.connection import Connection

from fleettrio.config.broker import BrokerSettings
from fleettrio.core.model.topology import EXCHANGES, shared_queues
from fleettrio.daemon.broker import library_compat
from fleettrio.daemon.broker.amqp import open_adapter, open_session
from fleettrio.daemon.broker.library_compat import connection_fallback_reason
from fleettrio.daemon.broker.port import PublishStatus
from fleettrio.errors import ConfigError
from fleettrio.testing.broker_node import BrokerNode
from tests.architecture.sources import ROOT
from tests.integration.broker.amqp.inbox import INBOX, INBOX_BINDINGS, consume, message, next_delivery, send


@pytest.fixture
def fake_version(monkeypatch: pytest.MonkeyPatch) -> Any:
    """Return a function that overrides the reported version of a package."""
    real = importlib.metadata.version

    def alter(package: str, version: str) -> None:
        monkeypatch.setattr(importlib.metadata, "version", lambda asked: version if asked == package else real(asked))

    return alter


def connection(frame_max: object = 131_072) -> Connection:
    return cast(Connection, SimpleNamespace(connection_tune=SimpleNamespace(frame_max=frame_max)))


def test_fast_path_versions_match_the_lock_file() -> None:
    locked = dict(re.findall(r"^([a-z0-9-]+)==(\S+) \\$", (ROOT / "requirements.lock").read_text(), re.MULTILINE))
    assert {package: locked[package] for package, _ in library_compat.FAST_PATH_VERSIONS} == dict(
        library_compat.FAST_PATH_VERSIONS
    )


def test_installations_are_pinned_to_the_fast_path_versions() -> None:
    dependencies = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]
    assert {f"{package}=={version}" for package, version in library_compat.FAST_PATH_VERSIONS} <= set(dependencies)


@pytest.mark.parametrize("package", ["aiormq", "pamqp"])
async def test_other_minor_version_falls_back_to_the_standard_path(
    fake_version: Any, broker: BrokerNode, vhost: str, package: str
) -> None:
    version = {"aiormq": "7.99.0", "pamqp": "6.99"}[package]
    fake_version(package, version)
    async with open_adapter(), open_session(BrokerSettings(uris=(broker.uri(vhost=vhost),)), 1) as session:
        path, reason = session.io_path
        assert path == "stock"
        assert f"{package} {version}" in reason
        assert dict(library_compat.FAST_PATH_VERSIONS)[package] in reason
        queues, bindings = shared_queues()
        await session.declare(EXCHANGES, (*queues, INBOX), (*bindings, *INBOX_BINDINGS))
        sent = message()
        assert (await send(session, sent))[sent.id].status is PublishStatus.CONFIRMED
        session.ack((await next_delivery(await consume(session))).tag)


async def test_other_major_version_is_a_config_error(fake_version: Any) -> None:
    fake_version("aiormq", "8.0.0")
    with pytest.raises(ConfigError, match=r"aiormq 8\.0\.0"):
        async with open_adapter():
            await trio.lowlevel.checkpoint()


@pytest.mark.parametrize("frame_max", [None, "131072", 8, -1])
def test_invalid_frame_max_disables_the_fast_path(frame_max: object) -> None:
    assert connection_fallback_reason(connection(frame_max), writes_whole_frames=True)


def test_partial_frame_writes_disable_the_fast_path() -> None:
    assert connection_fallback_reason(connection(), writes_whole_frames=False)
    assert connection_fallback_reason(connection(), writes_whole_frames=True) == ""
    assert connection_fallback_reason(connection(0), writes_whole_frames=True) == ""
