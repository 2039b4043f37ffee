"""pytest plugin that deselects the tests marked `needs_rabbitmq` if FLEETTRIO_TEST_BROKER names another broker."""

import os

import pytest

from tests.support.external_broker import CA_FILE, URIS, read_ports

MARKER = "needs_rabbitmq"


def pytest_configure(config):
    config.addinivalue_line("markers", f"{MARKER}(why): assumes RabbitMQ's own behaviour, or controls the private node")
    if not os.environ.get(URIS):
        return
    try:
        read_ports(os.environ[URIS])
    except ValueError as error:
        raise pytest.UsageError(str(error)) from None
    ca_file = os.environ.get(CA_FILE, "")
    if not os.path.isabs(ca_file) or not os.path.isfile(ca_file):
        raise pytest.UsageError(f"{CA_FILE} must be the absolute path of the CA certificate that verifies the broker")


def pytest_collection_modifyitems(config, items):
    if os.environ.get(URIS):
        config.hook.pytest_deselected(items=[item for item in items if item.get_closest_marker(MARKER)])
        items[:] = [item for item in items if not item.get_closest_marker(MARKER)]
