"""Fixtures that open a session with a real broker and declare an inbox."""

import gc
import logging
from collections.abc import AsyncIterator, Iterator

import pytest

from fleettrio.config.broker import BrokerSettings
from fleettrio.core.model.topology import EXCHANGES, shared_queues
from fleettrio.daemon.broker.amqp import open_adapter, open_session
from fleettrio.daemon.broker.port import BrokerSession
from fleettrio.testing.broker_node import BrokerNode
from tests.integration.broker.amqp.inbox import INBOX, INBOX_BINDINGS
from tests.support.amqp_paths import IO_PATHS, expected_io_path

EPOCH = 7
TIMEOUT_S = 30.0
"""Generous, because other brokers may be starting on this machine. Timeouts have their own tests."""


def is_asyncio_error(record: logging.LogRecord) -> bool:
    return record.name == "asyncio" and record.levelno >= logging.ERROR


@pytest.fixture(autouse=True)
def no_asyncio_errors(caplog: pytest.LogCaptureFixture) -> Iterator[None]:
    """Fail on tasks destroyed while pending and on unretrieved exceptions, which asyncio only logs."""
    yield
    gc.collect()
    assert [record.getMessage() for record in caplog.get_records("call") if is_asyncio_error(record)] == []


@pytest.fixture(params=IO_PATHS)
def settings(request: pytest.FixtureRequest, broker: BrokerNode, vhost: str) -> BrokerSettings:
    """Run each test on both the fast path and the standard path."""
    return BrokerSettings(
        uris=(broker.uri(vhost=vhost, secure=broker.prefers_tls),),
        ca_file=str(broker.ca_file),
        fast_lane=request.param != "stock",
        call_limit_s=TIMEOUT_S,
        connect_limit_s=TIMEOUT_S,
    )


@pytest.fixture
async def adapter() -> AsyncIterator[None]:
    async with open_adapter():
        yield


@pytest.fixture
async def session(adapter: None, settings: BrokerSettings) -> AsyncIterator[BrokerSession]:
    """A session with the shared topology and an inbox declared, but no consumer."""
    async with open_session(settings, EPOCH) as opened:
        assert opened.io_path == expected_io_path(settings)
        queues, bindings = shared_queues()
        await opened.declare(EXCHANGES, (*queues, INBOX), (*bindings, *INBOX_BINDINGS))
        yield opened
