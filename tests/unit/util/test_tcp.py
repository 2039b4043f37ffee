"""Connecting to a name with several addresses."""

import socket

import psutil
import pytest

from fleettrio._util.tcp import connect
from fleettrio.testing.ports import held_port
from tests.support.addresses import NAME, dropping_port, resolve_to


@pytest.fixture
def ports():
    with dropping_port() as drops, held_port() as refuses, socket.create_server(("127.0.0.1", 0)) as server:
        yield {"drops": drops, "refuses": refuses.getsockname()[1], "answers": server.getsockname()[1]}


@pytest.mark.parametrize("order", ["answers drops", "drops answers", "refuses answers", "drops refuses drops answers"])
def test_the_address_that_answers_wins_and_the_others_are_closed(monkeypatch, ports, order):
    resolve_to(monkeypatch, *map(ports.get, order.split()))
    before = psutil.Process().num_fds()
    with connect(NAME, 1, 30) as connection:
        assert (connection.getpeername()[1], connection.gettimeout()) == (ports["answers"], 30)
        assert psutil.Process().num_fds() <= before + 1


@pytest.mark.parametrize(
    ("order", "limit_s", "error"), [("drops drops", 0.1, TimeoutError), ("refuses refuses", 30, ConnectionRefusedError)]
)
def test_no_address_answers(monkeypatch, ports, order, limit_s, error):
    resolve_to(monkeypatch, *map(ports.get, order.split()))
    with pytest.raises(error):
        connect(NAME, 1, limit_s)
