"""The in-process benchmarks, which assemble daemon components directly."""

from fleettrio.bench.benchmarks import single_message
from fleettrio.daemon.broker.port import BrokerSession


def test_fake_broker_session_uses_the_protocol_names() -> None:
    # The fake is cast to the protocol, and a short run ends before the periodic sweep reads `last_received`.
    assert {name for name in vars(single_message._Socket) if not name.startswith("_")} <= set(dir(BrokerSession))
