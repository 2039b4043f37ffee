"""Every view of a message has the size of its body."""


def sizes(host, *command):
    return [message["size"] for message in host.ok(*command, "--json").json()["messages"]]


def test_scheduled_send_and_remote_trace_have_the_size(fleet):
    alpha, beta = fleet["alpha"], fleet["beta"]
    assert sizes(alpha, "send", "human", "hello", "--after", "1h") == [5]
    sent = alpha.ok("send", "human@beta", "hello", "--wait=delivered", "--json").json()["messages"][0]
    assert sizes(beta, "trace", sent["trace_id"]) == [5, 5]
