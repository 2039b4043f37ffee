"""A sender of either release understands refusals that are reported in a batch."""

from tests.compat.releases import BODY, ReleasedFleet, restart_with
from tests.support.e2e.calls import send, wait_state


def queue_messages(sender, recipient, address):
    recipient.stop()
    return [send(sender, address, BODY).msg_id for _ in range(4)]


def test_every_message_of_a_retired_key_fails(broker, release_0_2, current):
    with ReleasedFleet(broker, "alpha", "beta", env={"PYTHONPATH": str(release_0_2)}) as fleet:
        alpha, beta = fleet["alpha"], fleet["beta"]
        restart_with(beta, current)
        sent = queue_messages(alpha, beta, "human@beta")
        alpha.ok("host", "rotate", "--force")
        alpha.ok("host", "rotate", "--retire")
        beta.up()
        for msg_id in sent:
            wait_state(alpha, msg_id, "failed")


def test_every_message_of_a_revoked_host_fails(broker, release_0_1, current):
    with ReleasedFleet(broker, "alpha", "beta", env={"PYTHONPATH": str(release_0_1)}) as fleet:
        alpha, beta = fleet["alpha"], fleet["beta"]
        sent = queue_messages(beta, alpha, "human@alpha")
        alpha.ok("host", "revoke", "beta", "--yes")
        alpha.env["PYTHONPATH"] = str(current)
        alpha.up()
        for msg_id in sent:
            wait_state(beta, msg_id, "failed")
