"""The control lane passes transfers on a link of 1 Mbit/s whose router has a long queue."""

import contextlib
import os

from fleettrio.testing.waiting import wait_until
from tests.support.ssh.network import add_machine, allow_login, network

SIZE = 1_500_000


def test_pings_pass_attachments_in_both_directions_and_no_session_is_lost():
    with contextlib.ExitStack() as stack, network("laptop", "box") as net:
        laptop, box = add_machine(net, "laptop"), add_machine(net, "box")
        allow_login(laptop, box)
        laptop.ok("connect", "box")
        pairs = ((laptop, box), (box, laptop))
        sessions = [machine.log.count("session open") for machine in (laptop, box)]
        assert all(sessions)
        for machine in (laptop, box):
            net.on_switch(f"tc qdisc add dev to-{machine.name} root tbf rate 1mbit burst 4k latency 30s")
            machine.sh("cat > file.bin", os.urandom(SIZE))
        sends = [one.json("send", f"human@{other.name}", "a file", "--attach", "file.bin") for one, other in pairs]
        saving = []
        for (_, recipient), sent in zip(pairs, sends, strict=True):
            msg_id = sent["messages"][0]["msg_id"]
            wait_until("the message has arrived", lambda: recipient.cli("show", msg_id).code == 0)  # noqa: B023
            saving.append(stack.enter_context(recipient.popen(recipient.command("files", msg_id, "--to", "saved"))))
        while any(process.poll() is None for process in saving):
            for sender, recipient in pairs:
                sender.ok("ping", recipient.name)
        assert [process.returncode for process in saving] == [0, 0]
        for sender, recipient in pairs:
            assert (recipient.home / "saved" / "file.bin").read_bytes() == (sender.home / "file.bin").read_bytes()
        assert [machine.log.count("session open") for machine in (laptop, box)] == sessions
