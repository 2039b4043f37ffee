"""Run each contract scenario on every backend."""

import pytest

from tests.integration.broker.contract.backends import ModelRunner, RabbitRunner, Runner
from tests.support.amqp_paths import IO_PATHS


@pytest.fixture(params=(*IO_PATHS, "model"))
def runner(request: pytest.FixtureRequest) -> Runner:
    if request.param == "model":
        return ModelRunner()
    return RabbitRunner(request.getfixturevalue("broker"), request.getfixturevalue("vhost"), request.param)
