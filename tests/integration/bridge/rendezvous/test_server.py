import contextlib
import gzip
import json
import signal
import socket
import ssl
import subprocess
import time
import uuid

import pytest

from fleettrio.bridge.rendezvous.protocol import MAX_BODY_BYTES, MAX_ITEM_BYTES
from fleettrio.errors import FAILED, USAGE
from fleettrio.testing.rendezvous import BRIDGE, RendezvousProcess
from tests.support.rendezvous import item, receipt, rendezvous_with

COMMITTED = "destination_maildir_committed"
TRANSFERS = "/v1/transfers"


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with RendezvousProcess(tmp_path_factory.mktemp("rendezvous")) as server:
        yield server
    assert server.log.read_text() == ""


@pytest.fixture
def alias():
    return f"far/{uuid.uuid4().hex}"


def connect(server, header=None):
    """Open a TLS connection. With `header`, also begin a push."""
    tls = ssl.create_default_context(cafile=server.ca_file)
    connection = tls.wrap_socket(socket.create_connection(("127.0.0.1", server.port), 60), server_hostname="localhost")
    if header:
        connection.sendall(f"POST /{server.prefix}{TRANSFERS} HTTP/1.1\r\nHost: x\r\n{header}".encode())
    return connection


def is_cut_off(connection, chunk, pause_s=0):
    try:
        for _ in range(1000):
            connection.sendall(chunk)
            time.sleep(pause_s)
    except ConnectionError, ssl.SSLError:
        return True
    return False


def test_push_poll_and_ack_are_idempotent_and_have_no_extra_fields(http, alias):
    for _ in range(2):
        assert http.post(TRANSFERS, content=item("one", alias) + b"\n").json() == receipt("transport_accepted", "one")
    batch = http.get(TRANSFERS, params={"dest_alias": alias, "limit": 20})
    assert batch.json() == {"envelopes": [json.loads(item("one", alias))]}
    assert batch.headers["Cache-Control"] == "no-store"
    for _ in range(2):
        assert http.post(f"{TRANSFERS}/one/ack", json=receipt(COMMITTED, "one")).json() == receipt(COMMITTED, "one")
    assert http.get(TRANSFERS, params={"dest_alias": alias}).json() == {"envelopes": []}


def test_batched_push_and_ack_take_effect_completely_or_not_at_all(http, alias):
    def post(path, lines):
        return http.post(TRANSFERS + path, content=b"\n".join(lines), headers={"Content-Type": "application/x-ndjson"})

    for invalid in ([item("w", alias), b"{"], [item("w", alias)] * 21):
        assert post("", invalid).status_code == 400
    accepted = post("", [item(name, alias) for name in "xyz"])
    assert "application/x-ndjson" in accepted.headers["Accept-Post"]
    assert list(map(json.loads, accepted.iter_lines())) == [receipt("transport_accepted", name) for name in "xyz"]
    assert post("/x/ack", [json.dumps(receipt(COMMITTED, name)).encode() for name in "xz"]).status_code == 200
    assert http.get(TRANSFERS, params={"dest_alias": alias}).json() == {"envelopes": [json.loads(item("y", alias))]}


def test_limit_is_capped(http, alias):
    for number in range(21):
        http.post(TRANSFERS, content=item(str(number), alias))
    assert len(http.get(TRANSFERS, params={"dest_alias": alias, "limit": 99}).json()["envelopes"]) == 20


def test_largest_item_fits_in_a_response(http, alias):
    largest = item("large", alias, payload="x" * (MAX_ITEM_BYTES - len(item("large", alias, payload=""))))
    assert http.post(TRANSFERS, content=largest + b" ").status_code == 413
    assert http.post(TRANSFERS, content=largest).status_code == 200
    assert len(largest) < len(http.get(TRANSFERS, params={"dest_alias": alias}).content) <= MAX_BODY_BYTES


BAD_ITEMS = {
    "empty": lambda _: b"",
    "truncated": lambda good: good[:-5],
    "two objects": lambda good: good + b"," + good,
    "nested": lambda good: good[:-1] + b',"x":' + b"[" * 100_000 + b"]" * 100_000 + b"}",
    "many fields": lambda good: good[:-1] + b',"x":1' * 100_000 + b"}",
    "not UTF-8": lambda good: good.replace(b"good", b"\xff"),
    "lone surrogate": lambda good: good.replace(b"good", b"\\ud800"),
    "no digest": lambda good: good.replace(b"payload_sha256", b"other"),
}


@pytest.mark.parametrize("kind", BAD_ITEMS)
def test_invalid_item_is_refused_and_the_next_is_served(http, alias, kind):
    good = item("good", alias)
    assert http.post(TRANSFERS, content=BAD_ITEMS[kind](good)).status_code == 400
    http.post(TRANSFERS, content=good)
    assert http.get(TRANSFERS, params={"dest_alias": alias}).json() == {"envelopes": [json.loads(good)]}


@pytest.mark.parametrize(
    ("method", "path", "options", "status"),
    [
        ("GET", "", {}, 400),
        ("GET", "?dest_alias=a/b&limit=-1", {}, 400),
        ("DELETE", "", {}, 400),
        ("GET", "/", {}, 404),
        ("HEAD", "?dest_alias=a/b", {}, 405),
        ("POST", "", {"content": gzip.compress(item("a")), "headers": {"Content-Encoding": "gzip"}}, 415),
        ("POST", "/a/ack", {"json": receipt("transport_accepted", "a")}, 400),
        ("POST", "/a/ack", {"json": receipt(COMMITTED, "b")}, 400),
        ("POST", "/a/ack", {"content": b'{"x":' + b"[" * 4000}, 400),
        ("POST", "/a/ack", {"content": b" " * 20_000}, 413),
    ],
)
def test_invalid_request_is_refused(http, method, path, options, status):
    assert http.request(method, TRANSFERS + path, **options).status_code == status


def test_routes_exist_only_below_the_prefix(server, http):
    for url in (server.url[:-1], server.url + "0", server.url.rpartition("/")[0]):
        assert http.get(f"{url}{TRANSFERS}?dest_alias=a/b").status_code == 404


def test_oversized_request_is_refused_before_its_body(server):
    with connect(server, "Content-Length: 99999999999\r\n\r\n") as connection:
        assert connection.recv(12) == b"HTTP/1.1 413"


@pytest.mark.parametrize("header", ["Transfer-Encoding: chunked\r\n\r\n", "Endless: "])
def test_endless_request_is_cut_off(server, header):
    with connect(server, header) as connection:
        assert is_cut_off(connection, b"100000\r\n" + b"x" * 0x100000 + b"\r\n")


def test_an_installed_uvloop_is_not_used(tmp_path):
    unusable = "import sys; sys.modules['uvloop'] = object()"
    with (
        RendezvousProcess(tmp_path, program=rendezvous_with(unusable)) as server,
        connect(server, "Content-Length: 99999999999\r\n\r\n") as connection,
    ):
        assert connection.recv(12) == b"HTTP/1.1 413"
    assert server.log.read_text() == ""


def test_silent_and_trickling_clients_are_cut_off(tmp_path):
    impatient = "import fleettrio.bridge.rendezvous.server as server; server.TIMEOUT_S = 0.3"
    with RendezvousProcess(tmp_path, program=rendezvous_with(impatient)) as server:
        with connect(server) as silent, contextlib.suppress(ConnectionResetError):
            assert silent.recv(1) == b""
        with (
            socket.create_connection(("127.0.0.1", server.port), 30) as plain,
            contextlib.suppress(ConnectionResetError),
        ):
            assert plain.recv(1) == b""
        for header in ("Slow: ", "Content-Length: 5000\r\n\r\n"):
            with connect(server, header) as connection:
                assert is_cut_off(connection, b"x", pause_s=0.02)
    assert server.log.read_text() == ""


@pytest.mark.parametrize("stop", [signal.SIGTERM, signal.SIGINT])
def test_signal_stops_the_server_during_a_request(tmp_path, stop):
    header = "Content-Length: 9\r\nExpect: 100-continue\r\n\r\n"
    with RendezvousProcess(tmp_path) as server, connect(server, header) as connection:
        assert connection.recv(12) == b"HTTP/1.1 100"
        server.process.send_signal(stop)
        assert server.process.wait(60) == 0
    assert server.log.read_text() == ""


@pytest.mark.parametrize(
    ("options", "exit_code"),
    [
        ("--listen=8750", USAGE),
        ("--prefix=", USAGE),
        ("--prefix=hidden?", USAGE),
        ("--cert={0.ca_file}", USAGE),
        ("--cert={0.ca_file} --key={0.ca_file}", FAILED),
        ("--listen=127.0.0.1:{0.port}", FAILED),
        ("--store={0.folder}/store.db", FAILED),
    ],
)
def test_unusable_option_is_reported(server, tmp_path, options, exit_code):
    command = [*BRIDGE, "rendezvous", "--listen=127.0.0.1:0", f"--store={tmp_path}/db", *options.format(server).split()]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60)
    assert (done.returncode, done.stdout) == (exit_code, "")
    assert "hidden" not in done.stderr
