"""A LavinMQ or RabbitMQ that already runs on this machine, in place of the tests' private `BrokerNode`.

It is administered as `guest`, through the management API that both brokers have. Only the virtual hosts and users that
were created here are ever changed or deleted. It cannot be stopped or reconfigured, so tests that do so are marked
`needs_rabbitmq`.
"""

import time
from pathlib import Path
from urllib.parse import quote, urlsplit

import httpx2

from fleettrio.core.model.topology import Permissions, for_lavinmq
from fleettrio.deploy.broker.definitions import password_hash, permission_definitions, user_definitions
from fleettrio.testing.broker_node import BrokerNode
from fleettrio.testing.waiting import BOUND_S

URIS, CA_FILE = "FLEETTRIO_TEST_BROKER", "FLEETTRIO_TEST_CA_FILE"
_EXAMPLE = "amqp://localhost:5672 amqps://localhost:5671 http://localhost:15672"
_IDLE_S = 0.2


class NotOurs(Exception):
    """A test tried to change a virtual host or a user that the tests did not create."""


def read_ports(uris):
    """Return the AMQP, TLS and HTTP ports. Raise `ValueError` unless `uris` has exactly the form of the example."""
    ports = {parts.scheme: parts.port for parts in map(urlsplit, uris.split())}
    # The tests' proxies and raw clients know only a port, so another host or login would be ignored.
    understood = {f"{scheme}://localhost:{port}" for scheme, port in ports.items()}
    if set(ports) != {"amqp", "amqps", "http"} or set(uris.split()) != understood:
        raise ValueError(f"{URIS} must be three URIs on localhost, without a login, such as '{_EXAMPLE}'")
    return ports["amqp"], ports["amqps"], ports["http"]


class ExternalBroker:
    """A context manager with the administration commands of `BrokerNode`. On exit, it deletes all that it created."""

    prefers_tls = True
    uri = BrokerNode.uri

    def __init__(self, uris, ca_file, transport=None):
        self.port, self.tls_port, http_port = read_ports(uris)
        self.ca_file = Path(ca_file)
        self._api = httpx2.Client(
            base_url=f"http://127.0.0.1:{http_port}/api",
            auth=("guest", "guest"),
            timeout=BOUND_S,
            transport=transport,
            trust_env=False,
        )
        self._created = {"vhosts": set(), "users": set()}

    def __enter__(self):
        self.is_lavinmq = "lavinmq_version" in self._get("overview")
        return self

    def __exit__(self, *_):
        try:
            self.delete_created()
        finally:
            self._api.close()

    def version(self):
        return self._get("overview")["lavinmq_version" if self.is_lavinmq else "rabbitmq_version"]

    def add_vhost(self, name):
        rights = permission_definitions(name, {"guest": Permissions(".*", ".*", ".*")})
        self.import_definitions({"vhosts": [{"name": name}], **rights})

    def delete_vhost(self, name):
        self._delete_own("vhosts", name)

    def delete_user(self, name):
        self._delete_own("users", name)

    def add_user(self, name, password, vhost, configure="", write="", read=""):
        rights = permission_definitions(vhost, {name: Permissions(configure, write, read)})
        self.import_definitions(user_definitions({name: password_hash(password)}) | rights)

    def import_definitions(self, definitions):
        for kind in self._created:
            for row in definitions.get(kind, ()):
                self._reserve(kind, row["name"])
        for kind in definitions.keys() - self._created.keys():
            for row in definitions[kind]:
                self._require_created("vhosts", row["vhost"])
        if self.is_lavinmq:
            definitions = {**definitions, "permissions": list(map(_for_lavinmq, definitions.get("permissions", ())))}
        self._api.post("definitions", json=definitions).raise_for_status()

    def clear_policy(self, name, vhost):
        self._require_created("vhosts", vhost)
        self._delete("policies", vhost, name)

    def queue_names(self, vhost):
        return {queue["name"] for queue in self._get("queues", vhost)}

    def message_count(self, queue, vhost="/"):
        return sum(each.get("messages", 0) for each in self._get("queues", vhost) if each["name"] == queue)

    def wait_idle(self):
        time.sleep(_IDLE_S)  # the management API cannot tell

    def delete_created(self):
        """Delete the virtual hosts and users that were created here."""
        for kind, names in self._created.items():
            while names:
                self._delete(kind, names.pop())

    def _delete_own(self, kind, name):
        self._require_created(kind, name)
        self._delete(kind, name)
        self._created[kind].remove(name)

    def _reserve(self, kind, name):
        """Record a name before it is created, so that it is deleted even if the import fails halfway."""
        if name in self._created[kind]:
            return
        if self._api.get(_path(kind, name)).status_code != 404:
            raise NotOurs(f"{kind}/{name} already exists")
        self._created[kind].add(name)

    def _require_created(self, kind, name):
        if name not in self._created[kind]:
            raise NotOurs(f"{kind}/{name} was not created by the tests")

    def _get(self, *names):
        return self._api.get(_path(*names)).raise_for_status().json()

    def _delete(self, *names):
        response = self._api.delete(_path(*names))
        if response.status_code != 404:
            response.raise_for_status()


def is_rabbitmq_4(broker):
    """Return whether a private or external broker is RabbitMQ 4 or later."""
    is_lavinmq = isinstance(broker, ExternalBroker) and broker.is_lavinmq
    return not is_lavinmq and not broker.version().startswith("3.")


def _path(*names):
    return "/".join(quote(name, safe="") for name in names)


def _for_lavinmq(row):
    """Give a row of permissions the patterns that `fleettrio broker permissions --lavinmq` prints."""
    return {**row, "read": for_lavinmq(Permissions(row["configure"], row["write"], row["read"])).read}
