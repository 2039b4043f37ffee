"""A claim whose claimant stopped waiting is revoked, even if the connection or a daemon is lost at that moment."""

import json
import socket

import pytest

from fleettrio.core.model.topology import CONTROL
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.proxy import Proxy
from fleettrio.testing.waiting import wait_until
from fleettrio.wire.envelope import Kind
from tests.support.e2e.broker_admin import ExchangeTap
from tests.support.e2e.calls import claim_holders


def request(method, **params):
    return json.dumps({"jsonrpc": "2.0", "id": 1, "method": method, "params": params}).encode() + b"\n"


@pytest.mark.release_variants
@pytest.mark.parametrize("fault", ["connection", "claimant's daemon", "connection and arbiter"])
def test_abandoned_claim_is_revoked(broker, fault):
    with Proxy(broker.port) as proxy, Fleet(broker, "alpha", "beta") as fleet:
        alpha, beta = fleet["alpha"], fleet["beta"]
        alpha.stop()
        alpha.configure(fleet.uri(proxy.port), *fleet.logins["alpha"], more="[timers]\nbeat_s = 0.5\n")
        alpha.up()
        fleet.wait_heard()
        to_beta = ExchangeTap(fleet, CONTROL, "beta")

        beta.freeze()
        with alpha.popen("claim", "beta:issue-1") as claim:
            wait_until("the request is at the broker", lambda: to_beta.of_kind(Kind.RPC))
            if fault == "claimant's daemon":
                alpha.kill()
            else:
                proxy.refuse()
                alpha.wait_broker("connecting")
            claim.kill()
        beta.thaw()
        wait_until("the claim is granted", lambda: claim_holders(beta) == ["human@alpha"])
        if fault == "connection and arbiter":
            beta.stop()
            beta.up()

        proxy.forward()
        if not alpha.is_up:
            alpha.up()
        wait_until("the claim is revoked", lambda: claim_holders(beta) == [])


def test_local_claim_is_revoked_if_the_client_has_disconnected():
    with Fleet(None, "solo") as fleet:
        solo = fleet["solo"]
        with socket.socket(socket.AF_UNIX) as client:
            client.connect(str(solo.paths.socket))
            client.sendall(request("hello", token=solo.operator_token))
            client.recv(4_096)
            solo.freeze()  # so that the request and the end of the stream arrive together
            client.sendall(request("claim", key="issue-1"))
        solo.thaw()
        wait_until("the key is free", lambda: claim_holders(solo) == [])
