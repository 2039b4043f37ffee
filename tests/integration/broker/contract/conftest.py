"""The lanes: where each scenario of the contract is played."""

from __future__ import annotations

import pytest

from tests.integration.broker.contract.backends import Lane, ModelLane, RabbitLane
from tests.support.amqp_paths import IO_PATHS


@pytest.fixture(params=(*IO_PATHS, "model"))
def lane(request: pytest.FixtureRequest) -> Lane:
    if request.param == "model":
        return ModelLane()
    return RabbitLane(request.getfixturevalue("broker"), request.getfixturevalue("vhost"), request.param)
