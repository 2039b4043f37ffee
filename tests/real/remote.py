"""Two hosts: `laptop` for a real client, and `desk` for the operator who steers it."""

import contextlib

from fleettrio.testing.waiting import wait_until
from tests.real.clients import TASK_S, Request, fleet
from tests.real.model import Model

AGENT = "real@laptop"


class Operator:
    """The operator of the host that has no agent."""

    def __init__(self, host):
        self.host = host

    def send(self, text):
        self.wait_listed()
        return Request(self.host, AGENT, text)

    def wait_listed(self):
        wait_until("the agent is listed", lambda: self.host.agent(AGENT))

    def peek(self):
        return self.host.ok("peek", AGENT, "--json").json()

    def wait_dialog(self, text):
        """Return the id of the request that contains `text`."""
        return wait_until(
            f"a dialog shows {text}",
            lambda: (one := self.peek().get("dialog")) and str(text) in one["text"] and one,
            TASK_S,
        )["request"]

    def decide(self, verb, request):
        return self.host.cli(verb, AGENT, "--request", request).code


@contextlib.contextmanager
def two_hosts(broker, approval_wait_s):
    hosts = fleet(broker, "desk", "laptop")
    hosts["laptop"].env["FLEETTRIO_CLIENTS_APPROVAL_WAIT_S"] = str(approval_wait_s)
    with hosts, Model() as model:
        hosts["desk"].ok("host", "grant", "desk", "peek", "approve", "interrupt")
        hosts.carry(hosts["laptop"])
        yield Operator(hosts["desk"]), hosts["laptop"], model
