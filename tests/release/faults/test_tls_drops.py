"""A daemon whose TLS connections are dropped again and again reconnects, on each available interpreter."""

from fleettrio.testing.fleet import Fleet
from fleettrio.testing.proxy import Proxy
from fleettrio.testing.waiting import wait_until

DROPS = 4


class Link:
    """A proxy that damages one connection on demand, and drops all of them when the daemon closes another."""

    def __init__(self, port):
        self.proxy, self.connections, self._damage, self._damaged = Proxy(port, self._tap), 0, False, False

    def damage(self):
        self._damage = True

    def _tap(self, to_broker):
        self.connections += to_broker

        def observe(data):
            if self._damage and not to_broker:
                self._damage, self._damaged = False, True
                return bytes(len(data))
            if self._damaged and to_broker and len(data) > 30:  # longer than the TLS alert of the damaged connection
                self._damaged = False
                self.proxy.cut()
            return None

        return observe


def test_daemon_reconnects_after_each_drop(broker, monkeypatch):
    link = Link(broker.tls_port)
    monkeypatch.setattr(Fleet, "uri", lambda fleet: f"amqps://localhost:{link.proxy.port}/{fleet.vhost}")
    more = f'ca_file = "{broker.ca_file}"\n[timers]\nbeat_s = 0.5\n'
    with link.proxy, Fleet(broker, "alpha", more=more, port=link.proxy.port) as fleet:
        alpha = fleet["alpha"]
        for number in range(DROPS):
            before = link.connections
            (link.proxy.cut if number % 2 else link.damage)()
            wait_until("alpha dials again", lambda before=before: alpha.broker_state() and link.connections > before)
            alpha.wait_broker("connected")
        assert "Traceback" not in alpha.log
