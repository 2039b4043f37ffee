"""Hand a task to a pull client, and wait for its result."""

from tests.support.e2e.calls import attach, send, take_ids, wait_state


def acknowledged_task(requester, worker_host, name="w"):
    """Send a task to a new pull client, which acknowledges it. Return its id and the client's token."""
    token = attach(worker_host, name, seen_from=requester)
    task = send(requester, f"{name}@{worker_host.name}").msg_id
    assert take_ids(worker_host, token) == [task]
    wait_state(requester, task, "drained")
    return task, token


def answer(host, task, token):
    """Reply to a task, and return the reply's id once it has left the host."""
    (reply,) = host.ok("reply", task, "the result", "--json", token=token).json()["messages"]
    return reply["msg_id"]


def waited(host, task):
    """Return the exit code of `fleettrio wait`, the task's reason and the texts of its replies."""
    outcome = host.cli("wait", task, "--json", "--timeout", "50s")
    line = outcome.json()
    return outcome.code, line["messages"][0].get("reason", ""), [reply["text"] for reply in line["replies"]]
