import contextlib
import json
import os
import threading
import types

import pytest

from fleettrio.testing.rendezvous import RendezvousProcess
from tests.support.bridge import pair
from tests.support.rendezvous import response, scripted_server


@pytest.fixture(autouse=True)
def _no_inherited_proxy(monkeypatch):
    for name in list(os.environ):
        if name.lower().endswith("_proxy"):
            monkeypatch.delenv(name)


@pytest.fixture
def server(tmp_path):
    with RendezvousProcess(tmp_path / "rendezvous") as server:
        yield server
    assert server.prefix not in server.log.read_text()
    assert "Traceback" not in server.log.read_text()


@pytest.fixture
def hosts(tmp_path, server):
    return pair(tmp_path, "--rendezvous", server.url, "--ca-file", server.ca_file)


@pytest.fixture
def network(server, hosts, http):
    """Put a reverse proxy before the rendezvous. Replace `respond` to inject faults; `forward` is the default."""

    def forward(request):
        path = request.path.removeprefix(f"/{server.prefix}")
        with lock:
            answer = http.request(request.command, path, content=request.body, headers=dict(request.headers))
        offer = answer.headers.get("Accept-Post", "") if network.offers_batches else ""
        return [response(answer.content, answer.status_code, f"Accept-Post: {offer}\r\n")]

    def lose_once(path_end, part):
        def lose(request):
            if not request.path.endswith(path_end):
                return forward(request)
            network.respond = forward
            if part == "response":
                forward(request)
            return []

        network.respond = lose

    lock = threading.Lock()
    network = types.SimpleNamespace(respond=forward, forward=forward, lose_once=lose_once, offers_batches=True)
    with scripted_server(lambda request: network.respond(request), server.folder) as port:  # noqa: PLW0108 - late binding
        for host in hosts:
            host.json("init", "--rendezvous", f"https://localhost:{port}/{server.prefix}")
        yield network
        with lock:  # a killed courier may have left a request in flight
            network.respond = lambda _: []


@pytest.fixture
def run(server):
    """Start `run` on a host. The process gets a method `reasons`, which lists the reason codes logged so far."""

    def start(host):
        logs.append(log := host.home / f"courier-{len(logs)}.log")
        process = stack.enter_context(host.start("run", "--json", stderr=stack.enter_context(log.open("wb"))))
        stack.callback(process.kill)
        process.reasons = lambda: [
            line["reason"] for line in map(json.loads, log.read_text().split("\n")[:-1]) if "reason" in line
        ]
        return process

    logs = []
    with contextlib.ExitStack() as stack:
        yield start
    for log in logs:
        assert server.prefix not in log.read_text()
        assert "Traceback" not in log.read_text()
