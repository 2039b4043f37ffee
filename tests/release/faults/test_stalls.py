"""Large messages arrive once and in order although a slow link stalls in their middle, with and without TLS."""

import secrets
import threading
import time

import pytest

from fleettrio.testing.fleet import Fleet
from fleettrio.testing.proxy import Proxy
from tests.support.e2e.calls import attach, call, take

SIZE, BITS_PER_S, STALL_S = 250_000, 2_000_000, 7


@pytest.mark.parametrize(
    ("scheme", "count", "is_cut"),
    [("amqps", 6, False), ("amqps", 6, True), ("amqp", 6, False), ("amqp", 1, False), ("amqps", 1, False)],
)
def test_messages_outlast_a_stall(broker, scheme, count, is_cut):
    with Proxy(broker.tls_port if scheme == "amqps" else broker.port) as proxy, Fleet(broker, "alpha", "beta") as fleet:
        alpha, beta = fleet["alpha"], fleet["beta"]
        alpha.stop()
        uri, ca_file = f"{scheme}://localhost:{proxy.port}/{fleet.vhost}", f'ca_file = "{broker.ca_file}"\n'
        alpha.configure(uri, *fleet.logins["alpha"], more=ca_file if scheme == "amqps" else "")
        alpha.up()
        alpha.wait_broker("connected")
        token = attach(beta, "reader", seen_from=alpha)
        proxy.throttle(up=BITS_PER_S)

        def stall():
            proxy.black_hole()
            time.sleep(STALL_S)
            if is_cut:
                proxy.cut()
            proxy.forward()

        texts = [f"{number} {secrets.token_hex(SIZE // 2)}".encode() for number in range(count)]
        stalling = threading.Timer(1.6 if count > 1 else 0.5, stall)
        stalling.start()
        sent = call(alpha, "send_many", messages=[{"to": ["reader@beta"], "body": text} for text in texts]).results
        stalling.join()
        assert sent[-1].messages[0].state == "outcome-unknown"
        assert [message.body for message in take(beta, token, count)] == texts
        assert take(beta, token, 0) == []
