import base64
import contextlib
import gzip
import itertools
import select
import socket
import time
import traceback

import httpx2
import pytest

from fleettrio.bridge.courier.client import Client, RendezvousError
from fleettrio.bridge.envelope import Envelope, encode
from fleettrio.bridge.receipts import receipt_for
from fleettrio.bridge.rendezvous.protocol import PROGRESS_BYTES, format_batch
from fleettrio.config.proxies import proxy_for
from fleettrio.errors import ConfigError
from fleettrio.testing.certificates import make_certificates
from fleettrio.testing.rendezvous import RendezvousProcess
from tests.support.addresses import NAME, dropping_port, resolve_to
from tests.support.rendezvous import DIGEST, item, receipt, response, scripted_server

SECRET = "s3cr3t"
STAGES = {"push": "transport_accepted", "ack": "destination_maildir_committed"}
ENVELOPE = Envelope(2, "a", "near", "bot", "far/claude", "id", "thread", DIGEST, "1", "unsigned", b"payload")
CALLS = {
    "push": lambda client: client.push([ENVELOPE]),
    "poll": lambda client: client.poll("far/claude", "courier"),
    "ack": lambda client: client.acknowledge([receipt_for(ENVELOPE, STAGES["ack"])]),
}
OK = b"HTTP/1.0 200 OK\r\n"


@pytest.fixture(scope="module")
def certificates(tmp_path_factory):
    make_certificates(folder := tmp_path_factory.mktemp("certificates"), "localhost")
    return folder


@pytest.fixture
def client_of(certificates):
    def connect(respond, host="localhost", ca_file=str(certificates / "ca.pem"), **options):
        port = stack.enter_context(scripted_server(respond, certificates))
        return stack.enter_context(contextlib.closing(Client(f"https://{host}:{port}/{SECRET}/", ca_file, **options)))

    with contextlib.ExitStack() as stack:
        yield connect


def failure(client, call="poll"):
    with pytest.raises(RendezvousError) as caught:
        CALLS[call](client)
    assert SECRET not in "".join(traceback.format_exception(caught.value))
    return caught.value.reason


def slowly(chunks):
    for chunk in chunks:
        time.sleep(0.05)
        yield chunk


BAD_RESPONSES = {
    "redirect": ("redirect", lambda request: [response(b"", 307, f"Location: {request.path}\r\n")]),
    "path in the body": ("not-found", lambda request: [response(request.path.encode(), 404)]),
    "path in the status line": ("unreachable", lambda request: [request.path.encode() + b"\r\n\r\n"]),
    "server error": ("status", lambda _: [response(b"", 599)]),
    "busy": ("busy", lambda _: [response(b"", 503)]),
    "full": ("store-full", lambda _: [response(b"", 507)]),
    "quota": ("quota", lambda _: [response(b"", 507, "Fleettrio-Quota: exceeded\r\n")]),
    "nothing": ("unreachable", lambda _: []),
    "truncated": ("unreachable", lambda _: [response(b"{}")[:-1]]),
    "web page": ("bad-response", lambda _: [response(b"<html>")]),
    "nested": ("bad-response", lambda _: [response(b'{"x":' + b"[" * 4000)]),
    "endless body": ("bad-response", lambda _: itertools.chain([OK, b"\r\n"], itertools.repeat(b" " * 65_536))),
    "endless headers": ("unreachable", lambda _: itertools.chain([OK], itertools.repeat(b"A: b\r\n" * 1000))),
    "compressed": (
        "bad-response",
        lambda _: [response(gzip.compress(format_batch([]) + b" " * 1_000_000), headers="Content-Encoding: gzip\r\n")],
    ),
}


@pytest.mark.parametrize("kind", BAD_RESPONSES)
def test_bad_response_fails_with_its_reason(client_of, kind):
    reason, respond = BAD_RESPONSES[kind]
    assert [failure(client_of(respond), call) for call in ("push", "poll")] == [reason] * 2


@pytest.mark.parametrize(("call", "other"), [("push", "ack"), ("ack", "push")])
def test_only_the_matching_receipt_is_accepted(client_of, call, other):
    wrong = [receipt(STAGES[other], "a"), receipt(STAGES[call], "b"), receipt(STAGES[call], "a", "0" * 64)]
    bodies = iter([*wrong, receipt(STAGES[call], "a", DIGEST.upper())])
    client = client_of(lambda _: [response(next(bodies))])
    assert [failure(client, call) for _ in wrong] == ["bad-response"] * 3
    CALLS[call](client)


def test_batch_needs_a_receipt_for_every_envelope(client_of):
    with pytest.raises(RendezvousError) as caught:
        client_of(lambda _: [response(receipt(STAGES["push"], "a"))]).push([ENVELOPE, ENVELOPE])
    assert caught.value.reason == "bad-response"


@pytest.mark.parametrize("start", [OK + b"Slow: ", OK + b"\r\n"], ids=["headers", "body"])
def test_trickle_times_out(client_of, start):
    client = client_of(lambda _: itertools.chain([start], slowly([b" "] * 1000)), timeout_s=0.3)
    assert failure(client) == "timeout"


def test_slow_download_outlasts_the_timeout_while_it_progresses(client_of):
    chunks = [OK + b"\r\n", *[b" " * PROGRESS_BYTES] * 60, format_batch([item("a")])]
    assert CALLS["poll"](client_of(lambda _: slowly(chunks), timeout_s=2)) == [item("a")]


@pytest.mark.parametrize("options", [{"ca_file": ""}, {"host": "127.0.0.1"}], ids=["issuer", "name"])
def test_nothing_is_sent_to_an_untrusted_server(client_of, options):
    requests = []
    assert failure(client_of(requests.append, **options)) == "certificate"
    assert requests == []


def test_address_that_drops_packets_is_passed_over(tmp_path, monkeypatch):
    make_certificates(tmp_path, NAME)
    with dropping_port() as dropping, scripted_server(lambda _: [response(format_batch([]))], tmp_path) as port:
        resolve_to(monkeypatch, dropping, port)
        with contextlib.closing(Client(f"https://{NAME}", str(tmp_path / "ca.pem"))) as client:
            assert CALLS["poll"](client) == []
        resolve_to(monkeypatch, dropping, dropping)
        assert failure(Client(f"https://{NAME}", timeout_s=0.1)) == "timeout"


def test_proxy_address_that_drops_packets_is_passed_over(monkeypatch):
    targets = []
    monkeypatch.setenv("HTTPS_PROXY", f"http://{NAME}:3128")
    with dropping_port() as dropping, scripted_server(lambda each: targets.append(each.path) or []) as port:
        resolve_to(monkeypatch, dropping, port)
        failure(Client("https://relay.localhost"))
    assert targets == ["relay.localhost:443"]
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        resolve_to(monkeypatch, closed.getsockname()[1])
        assert failure(Client("https://relay.localhost")) == "proxy"


def test_requests_are_tunnelled_through_https_proxy(tmp_path, monkeypatch):
    targets = []

    def tunnel(request):
        if request.headers["Proxy-Authorization"] != "Basic " + base64.b64encode(b"user:right").decode():
            yield response(b"", 407)
            return
        targets.append((request.command, request.path))
        yield OK + b"\r\n"
        with socket.create_connection(("127.0.0.1", server.port)) as upstream:
            peer = {upstream: request.connection, request.connection: upstream}
            while data := (source := select.select(list(peer), [], [])[0][0]).recv(65_536):
                peer[source].sendall(data)

    with RendezvousProcess(tmp_path, host="relay.localhost") as server, scripted_server(tunnel) as port:
        monkeypatch.setenv("HTTPS_PROXY", f"http://user:{SECRET}@127.0.0.1:{port}")
        assert failure(Client(server.url, str(server.ca_file))) == "proxy"
        monkeypatch.setenv("HTTPS_PROXY", f"http://user:right@127.0.0.1:{port}")
        with contextlib.closing(Client(server.url, str(server.ca_file))) as client:
            CALLS["push"](client)
            assert CALLS["poll"](client) == [encode(ENVELOPE)]
        assert targets == [("CONNECT", f"relay.localhost:{server.port}")]
        assert failure(Client(server.url)) == "certificate"


@pytest.mark.parametrize(
    ("host", "is_proxied"), [("relay.example", True), ("a.corp.example", False), ("localhost", False), ("[::1]", False)]
)
def test_proxy_is_skipped_for_no_proxy_and_loopback(monkeypatch, host, is_proxied):
    monkeypatch.setenv("HTTPS_PROXY", "proxy.example:3128")
    monkeypatch.setenv("NO_PROXY", ".corp.example")
    assert (proxy_for(httpx2.URL(f"https://{host}:8750"), "https") is not None) == is_proxied


@pytest.mark.parametrize("password", ["12/ab", "a#b", "a?b", "a@b"])
def test_proxy_password_ends_at_the_last_at_sign(monkeypatch, password):
    monkeypatch.setenv("HTTPS_PROXY", f"http://user:{password}@proxy.example:3128")
    proxy = proxy_for(httpx2.URL("https://relay.example"), "https")
    assert (proxy.url.host, proxy.auth) == ("proxy.example", ("user", password))


@pytest.mark.parametrize(
    ("host", "ca_file", "proxy"),
    [("a..example", "", ""), ("a.example", __file__, ""), ("a.example", "", f"socks5://user:{SECRET}@proxy.example")],
    ids=["host", "ca_file", "proxy"],
)
def test_unusable_setting_is_reported_before_connecting(monkeypatch, host, ca_file, proxy):
    monkeypatch.setenv("HTTPS_PROXY", proxy)
    with pytest.raises(ConfigError) as caught:
        Client(f"https://{host}/{SECRET}", ca_file)
    assert SECRET not in str(caught.value)
