"""The tests change only what they created on a broker that already runs."""

import httpx2
import pytest

from tests.support.external_broker import ExternalBroker, NotOurs, read_ports

URIS = "amqp://localhost:1 amqps://localhost:2 http://localhost:3"


@pytest.fixture
def changes():
    return []


@pytest.fixture
def external(changes):
    """A broker that already has a virtual host and a user named `theirs`."""

    def answer(request):
        if request.method != "GET":
            changes.append(f"{request.method} {request.url.path}")
        is_missing = request.method == "GET" and not request.url.path.endswith(("/theirs", "/overview"))
        return httpx2.Response(404 if is_missing else 200, json={})

    return ExternalBroker(URIS, "ca.pem", httpx2.MockTransport(answer))


@pytest.mark.parametrize(
    "change",
    [
        lambda broker: broker.add_vhost("theirs"),
        lambda broker: broker.delete_vhost("theirs"),
        lambda broker: broker.delete_user("theirs"),
        lambda broker: broker.clear_policy("small", "theirs"),
        lambda broker: broker.import_definitions({"users": [{"name": "theirs"}]}),
        lambda broker: broker.import_definitions({"policies": [{"name": "small", "vhost": "theirs"}]}),
    ],
)
def test_existing_resources_are_neither_changed_nor_deleted(external, changes, change):
    with external, pytest.raises(NotOurs):
        change(external)
    assert changes == []


def test_created_resources_are_deleted_on_exit(external, changes):
    with external:
        external.add_vhost("ours")
        external.add_user("one", "secret", "ours")
        changes.clear()
    assert changes == ["DELETE /api/vhosts/ours", "DELETE /api/users/one"]


@pytest.mark.parametrize(
    ("old", "new"),
    [("localhost:1", "mq.example:1"), ("//", "//admin:x@"), (":2", ""), (":1", ":1/fleet"), ("http", "ws")],
)
def test_uris_that_would_be_misread_are_refused(old, new):
    assert read_ports(URIS) == (1, 2, 3)
    with pytest.raises(ValueError, match="three URIs"):
        read_ports(URIS.replace(old, new))
