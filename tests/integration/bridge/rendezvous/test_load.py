"""A rendezvous process with 512 MiB of address space, and more traffic than fits into that."""

import concurrent.futures
import contextlib
import http.client
import json
import random
import re
import socket
import ssl
import sys
import threading
import time
from pathlib import Path

import pytest

from fleettrio._util.httpserver import MAX_CONNECTIONS
from fleettrio.testing.rendezvous import RendezvousProcess
from fleettrio.testing.waiting import wait_until
from tests.support.rendezvous import item, receipt, rendezvous_with

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs RLIMIT_AS and /proc")

MIB = 1024**2
PAYLOAD = b"x" * 15 * MIB
LIMIT = f"import resource; resource.setrlimit(resource.RLIMIT_AS, ({512 * MIB},) * 2)"
PATIENT = "import fleettrio.bridge.rendezvous.server as server; server.TIMEOUT_S = 600"


@pytest.fixture
def server(tmp_path):
    with RendezvousProcess(tmp_path, program=rendezvous_with(f"{LIMIT}; {PATIENT}")) as server:
        yield server
        print(f"peak resident memory: {peak_bytes(server) // MIB} MiB")
    for file in tmp_path.glob("store.db*"):
        file.unlink()
    assert "Error" not in server.log.read_text()


@pytest.fixture
def start(server):
    """Begin a request on a new connection, and send `parts` of its body."""

    def start(method, path="", parts=(), headers=None):
        connection = http.client.HTTPSConnection("localhost", server.port, timeout=120, context=tls)
        stack.callback(connection.close)
        headers = {"Content-Length": sum(map(len, parts))} if headers is None else headers
        connection.putrequest(method, f"/{server.prefix}/v1/transfers{path}")
        for name, value in headers.items():
            connection.putheader(name, value)
        connection.endheaders()
        for part in parts:
            connection.send(part)
        return connection

    tls = ssl.create_default_context(cafile=server.ca_file)
    with contextlib.ExitStack() as stack:
        yield start


def peak_bytes(server):
    return int(re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{server.process.pid}/status").read_text())[1]) * 1024


def large(name, alias="far/claude"):
    return [item(name, alias, payload="")[:-2], PAYLOAD, b'"}']


def finish(connection):
    with contextlib.closing(connection):
        response = connection.getresponse()
        return response.status, response.read()


def until_served(request):
    """Repeat a request while it is refused as busy, and return the response's body."""
    deadline, backoff_s = time.monotonic() + 400, 1
    while (result := finish(request()))[0] == 503 and time.monotonic() < deadline:
        backoff_s = min(2 * backoff_s, 16)
        time.sleep(random.uniform(0, backoff_s))
    assert result[0] == 200
    return json.loads(result[1])


def concurrently(function, arguments):
    barrier = threading.Barrier(len(arguments))
    with concurrent.futures.ThreadPoolExecutor(len(arguments)) as pool:
        return list(pool.map(lambda argument: (barrier.wait(), function(argument))[1], arguments))


@pytest.mark.release
@pytest.mark.parametrize("aliases", [1, 40])
def test_40_concurrent_pushes_of_15_mib_all_arrive(start, aliases):
    def push(number):
        return until_served(lambda: start("POST", parts=large(str(number), f"far/{number % aliases}")))

    def fetch(number):
        names = []
        while batch := until_served(lambda: start("GET", f"?dest_alias=far/{number}"))["envelopes"]:
            [envelope] = batch
            assert envelope.pop("payload").encode() == PAYLOAD
            names.append(name := envelope["transfer_id"])
            ack = json.dumps(receipt("destination_maildir_committed", name)).encode()
            assert finish(start("POST", f"/{name}/ack", [ack]))[0] == 200
        return names

    assert concurrently(push, range(40)) == [receipt("transport_accepted", str(number)) for number in range(40)]
    assert sorted(int(name) for names in concurrently(fetch, range(aliases)) for name in names) == list(range(40))


@pytest.mark.release
@pytest.mark.parametrize("header", [("Content-Length", 15 * MIB), ("Transfer-Encoding", "chunked")], ids=str)
def test_stalled_uploads_delay_only_large_uploads(start, header):
    assert finish(start("POST", parts=large("stored", "far/stored")))[0] == 200
    stalled = [start("POST", headers={header[0]: header[1], "Expect": "100-continue"}) for _ in range(4)]
    assert {each.sock.recv(12) for each in stalled} == {b"HTTP/1.1 100"}

    refused = start("POST", headers=dict([header])).getresponse()  # before any of its body
    assert (refused.status, refused.headers["Retry-After"]) == (503, "1")
    parts = large("a")
    closing = {"Content-Length": sum(map(len, parts)), "Connection": "close"}  # as from a reverse proxy
    assert finish(start("POST", parts=parts, headers=closing))[0] == 503
    assert finish(start("POST", headers={"Content-Length": 99 * MIB}))[0] == 413
    assert finish(start("POST", parts=[item("small")]))[0] == 200
    assert len(finish(start("GET", "?dest_alias=far/stored"))[1]) > len(PAYLOAD)

    stalled[0].close()
    until_served(lambda: start("POST", parts=parts))


@pytest.mark.release
def test_stalled_downloads_delay_only_large_downloads(start):
    for number in range(5):
        assert finish(start("POST", parts=large(str(number), f"far/{number}")))[0] == 200
    stalled = [start("GET", f"?dest_alias=far/{number}") for number in range(4)]
    assert {each.sock.recv(12) for each in stalled} == {b"HTTP/1.1 200"}

    assert finish(start("GET", "?dest_alias=far/4"))[0] == 503
    assert finish(start("POST", parts=[item("small")]))[0] == 200
    assert finish(start("POST", parts=large("next")))[0] == 200
    assert json.loads(finish(start("GET", "?dest_alias=far/claude"))[1]) == {"envelopes": [json.loads(item("small"))]}

    stalled[0].close()
    assert len(until_served(lambda: start("GET", "?dest_alias=far/4"))["envelopes"]) == 1


@pytest.mark.release
def test_refused_and_abandoned_pushes_leave_nothing_in_memory(server, start):
    for _ in range(8):
        start("POST", parts=[PAYLOAD], headers={"Content-Length": len(PAYLOAD) + 1}).close()
        assert finish(start("POST", parts=[PAYLOAD]))[0] == 400
    until_served(lambda: start("POST", parts=large("a")))
    assert peak_bytes(server) < 200 * MIB


@pytest.mark.release
@pytest.mark.parametrize("stage", ["before TLS", "within a header"])
def test_idle_connections_make_room_for_couriers(server, start, stage):
    def is_closed(connection):
        connection.setblocking(False)
        try:
            return not connection.recv(1)
        except BlockingIOError, ssl.SSLWantReadError:
            return False
        except OSError:
            return True

    upload = start("POST", headers={"Content-Length": len(item("a")), "Expect": "100-continue"})
    assert upload.sock.recv(100).startswith(b"HTTP/1.1 100")
    tls, idle = ssl.create_default_context(cafile=server.ca_file), []
    with contextlib.ExitStack() as stack:
        for _ in range(MAX_CONNECTIONS + 50):
            connection = stack.enter_context(socket.create_connection(("127.0.0.1", server.port), 60))
            if stage != "before TLS":
                connection = stack.enter_context(tls.wrap_socket(connection, server_hostname="localhost"))
            if stage == "within a header":
                connection.sendall(b"GET / HTTP/1.1\r\n")
            idle.append(connection)
        assert finish(start("POST", parts=[item("b")]))[0] == 200
        wait_until("the oldest are closed", lambda: all(map(is_closed, idle[:50])))
        assert not is_closed(idle[-1])
        upload.send(item("a"))
        assert finish(upload)[0] == 200
