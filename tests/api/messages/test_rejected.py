"""However a message is sent, it fails with the reason if the broker will never accept it."""

from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import attach, send, take, view, wait_state

LIMIT = 50_000
LARGE = "x" * (LIMIT + 1)


def test_each_kind_of_send_fails_without_ending_the_session(fleet, tmp_path):
    alpha, beta, broker = fleet["alpha"], fleet["beta"], fleet.memory_broker
    worker = attach(beta, "worker", groups=["all"])
    broker.model.max_message_size, sessions = LIMIT, len(broker.sessions)
    (file := tmp_path / "file").write_text(LARGE)
    for arguments in (
        ["send", "worker@beta", LARGE],
        ["send", "worker@beta", LARGE, "--queue"],
        ["send", "worker@beta", LARGE, "--any"],
        ["send", "worker@beta", "see the file", "--attach", str(file)],
        ["broadcast", LARGE],
    ):
        sent = alpha.cli(*arguments, "--json").json()["messages"][0]
        assert wait_state(alpha, sent["msg_id"], "failed").reason == "broker-rejected", arguments[3:]

    task = send(alpha, "worker@beta", wants_reply=True)
    assert [message.msg_id for message in take(beta, worker)] == [task.msg_id]
    (reply,) = beta.cli("reply", task.msg_id, LARGE, "--json", token=worker).json()["messages"]
    assert wait_state(beta, reply["msg_id"], "failed", token=worker).reason == "broker-rejected"
    assert len(broker.sessions) == sessions

    alpha.stop()  # a host asks about its open tasks when it connects
    alpha.up()
    wait_until("the task ends", lambda: view(alpha, task.msg_id).reason == "reply-failed")
    assert "broker-rejected" in view(alpha, task.msg_id).sentence
