"""The dashboard's access control and request validation."""

import contextlib
import http.client
import json
import re
import shlex
import socket
from urllib.parse import urlsplit

import psutil
import pytest

from fleettrio import schema
from fleettrio.client.connection import REQUEST_LIMIT
from fleettrio.errors import FAILED
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import COMMAND, end_process
from fleettrio.testing.waiting import BOUND_S, wait_until
from tests.support.e2e.calls import attach


@pytest.fixture(scope="module")
def fleet(room):
    with Fleet(None, "alpha", env=room.env) as fleet:
        yield fleet


@contextlib.contextmanager
def request(url, method, path, body=None, **changes):
    """Make a request as the page would, except for the headers in `changes`. None removes a header."""
    parts = urlsplit(url)
    token = parts.fragment.removeprefix("token=")
    headers = {"Host": parts.netloc, "Origin": f"http://{parts.netloc}", "Authorization": f"Bearer {token}", **changes}
    with contextlib.closing(http.client.HTTPConnection(parts.netloc, timeout=BOUND_S)) as connection:
        connection.request(method, path, body, {name: value for name, value in headers.items() if value is not None})
        with connection.getresponse() as response:
            yield response


def refusal(url, method="POST", path="/api/pause-all", body=b'{"target": ""}', **changes):
    with request(url, method, path, body, **changes) as response:
        return response.status, json.load(response)["reason"]


def first_value(url, name):
    with request(url, "GET", "/api/events") as response:
        updates = (json.loads(line.removeprefix(b"data: ")) for line in response if line.strip())
        return next(update for update in updates if name in update)


def is_paused(host):
    return bool(host.status().fleet.hosts[0].paused)


FOREIGN_HEADERS = [
    ({"Authorization": None}, (401, "bad-token")),
    ({"Authorization": "Bearer "}, (401, "bad-token")),
    ({"Authorization": "Bearer é"}, (401, "bad-token")),
    ({"Origin": None}, (403, "bad-origin")),
    ({"Origin": "null"}, (403, "bad-origin")),
    ({"Origin": "http://127.0.0.1:1"}, (403, "bad-origin")),
    ({"Host": "rebound.example", "Origin": "http://rebound.example"}, (403, "bad-host")),
    ({"Host": "localhost.example", "Origin": "http://localhost.example"}, (403, "bad-host")),
]


def test_foreign_request_is_refused(fleet, url):
    for changes, expected in FOREIGN_HEADERS:
        assert refusal(url, **changes) == refusal(url, path="/api/upload", **changes) == expected, changes
        if changes != {"Origin": None}:  # browsers omit it from a same-origin GET
            assert refusal(url, "GET", "/api/events", None, **changes) == expected, changes
        assert not is_paused(fleet["alpha"])


def test_operator_token_is_not_the_dashboards(fleet, url):
    assert refusal(url, Authorization=f"Bearer {fleet['alpha'].operator_token}") == (401, "bad-token")


def test_other_spellings_of_a_path_reveal_nothing(url):
    for path in ("//api/events", "/%61pi/events", "/x/../api/events", "/../app.py", "/%2e%2e/app.py"):
        with request(url, "GET", path, Authorization=None) as response:
            assert response.status in (401, 404), path


INVALID_REQUESTS = [
    ("GET", "/api/pause-all", None, (404, "no-such-method")),
    ("POST", "/api/down", b"{}", (404, "no-such-method")),
    ("POST", "/api/send", b"\xff{", (400, "bad-request")),
    ("POST", "/api/send", b'{"target": "\xff"}', (400, "bad-request")),
    ("POST", "/api/send", b'{"target": "human", "text": "\\ud800"}', (400, "bad-request")),
    ("POST", "/api/send", b'{"target": "human", "cwd": "/"}', (400, "bad-request")),
    ("POST", "/api/send", b'{"target": "%b"}' % (b"x" * 300), (409, "bad-request")),
    ("POST", "/api/send", b'{"target": "human", "text": "%b"}' % (b"x" * 300_000), (409, "oversize")),
    ("POST", "/api/send", b" " * (REQUEST_LIMIT + 1), (413, "too-large")),
    ("POST", "/api/send", b'{"target": "human", "to": "other", "text": "x"}', (400, "bad-request")),
    ("POST", "/api/pause-all", b'{"target": "human"}', (400, "bad-request")),
    ("POST", "/api/spawn", b'{"target": ""}', (409, "usage")),
    ("POST", "/api/upload?total=many", b"x", (409, "usage")),
    ("POST", "/api/upload", iter([b"no length"]), (409, "usage")),
    ("POST", "/api/pause", b'{"target": ""}', (409, "usage")),
    ("GET", "/api/drop?target=gone@alpha/1", None, (404, "no-such-method")),
    ("POST", "/api/drop", b'{"target": "1"}', (409, "usage")),
    ("POST", "/api/follow-up", b'{"target": "gone@alpha/1", "text": "more"}', (409, "no-such-run")),
    ("POST", "/api/mark-read", b'{"target": "nothing"}', (409, "not-queued")),
]


def test_invalid_request_is_refused(url):
    for method, path, body, expected in INVALID_REQUESTS:
        assert refusal(url, method, path, body) == expected, (path, str(body)[:80])


def test_page_loads_nothing_inline_or_from_elsewhere(url):
    with request(url, "GET", "/", Host="localhost:9999", Origin=None, Authorization=None) as response:  # a tunnel
        assert response.status == 200
        policy = dict(rule.split(" ", 1) for rule in response.headers["content-security-policy"].split("; "))
    assert policy["default-src"] == policy["frame-ancestors"] == "'none'"
    assert set(policy.values()) == {"'none'", "'self'", "'script'"}


def test_listens_only_on_loopback_and_stops_with_a_stream_open(fleet):
    with fleet["alpha"].popen("dashboard", "--port", "0") as process:
        url = process.stdout.readline().decode().strip()
        with request(url, "GET", "/api/events") as response:
            response.readline()
            listeners = [one for one in psutil.Process(process.pid).net_connections() if one.status == "LISTEN"]
            code = end_process(process)
        assert ([one.laddr.ip for one in listeners], code) == (["127.0.0.1"], 0)
        assert b"Traceback" not in process.stderr.read()


def test_port_in_use_is_an_error(fleet):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        result = fleet["alpha"].cli("dashboard", "--port", str(taken.getsockname()[1]))
    assert (result.code, result.out) == (FAILED, b"")


def test_agent_cannot_start_it(fleet):
    alpha = fleet["alpha"]
    token = attach(alpha, "script")
    for options in ({"token": token}, {"token": ""}, {"token": "", "env": {"CLAUDECODE": "1"}}):
        result = alpha.cli("dashboard", "--port", "0", **options)
        assert (result.code, result.out) == (FAILED, b"")


def start_in_pane(room, host, **env):
    """Start the dashboard on a terminal, and return its pane and its link."""
    assignments = [f"{name}={value}" for name, value in {**host.env, **env}.items()]
    pane = room.run(["env", *assignments, "sh", "-c", f"{shlex.join(COMMAND)} dashboard --port 0; sleep 600"])
    return pane, wait_until("the link", lambda: re.search(r"http://\S+#token=\S{32}", room.screen(pane)))[0]


@pytest.mark.parametrize("has_operator_token", [False, True])
def test_dashboard_in_an_agents_pane_has_no_operator_rights(fleet, room, has_operator_token):
    """An agent can start it while the daemon is stopped, but the daemon identifies each of its requests."""
    alpha = fleet["alpha"]
    alpha.stop()
    try:
        pane, url = start_in_pane(room, alpha, FLEETTRIO_TOKEN=alpha.operator_token if has_operator_token else "")
        assert first_value(url, "fleet_error")["fleet_error"]["reason"] == "daemon-stopped"
    finally:
        alpha.up()
    name = f"pane{pane[1:]}"
    alpha.ok("attach", "--name", name, "--pane", f"{room.socket}:{pane}", "--harness", "script")
    update = first_value(url, "fleet_error")
    assert (update["fleet_error"]["reason"], "agents" in update) == ("not-a-person", False)
    assert refusal(url) == (409, "not-a-person")
    assert refusal(url, path="/api/send", body=b'{"target": "human", "text": "hi"}') == (409, "not-a-person")
    assert not is_paused(alpha)


def test_polling_from_a_terminal_does_not_count_as_operator_activity(room):
    def last_seen():
        host.stop()
        return host.rows("SELECT value FROM setting WHERE key = 'person-seen'")

    with Fleet(None, "solo", env=room.env) as fleet:
        host = fleet["solo"]
        _, url = start_in_pane(room, host)
        assert first_value(url, "fleet_error")["fleet_error"] is None
        assert last_seen() == []
        host.up()
        room.run(["env", *(f"{name}={value}" for name, value in host.env.items()), *COMMAND, "send", "human", "hi"])
        with host.client() as client:
            assert client.call("pull", schema.Pull(wait_s=50)).messages
        assert last_seen() != []
