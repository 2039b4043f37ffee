"""The story of a worker pool that works through a batch."""

import json
import shlex
from collections import Counter
from functools import partial

from fleettrio.demo.lead import Lead
from fleettrio.demo.stories.common import SYNC_TIMEOUT_S, TURN_TIMEOUT_S, agent, expect_equal
from fleettrio.testing.hosts import COMMAND

_TASKS = 12
_SQUARE = """n=$(sed -n 's/.*square //p'); echo "$n" >> "$0"; exec "$@" reply "$FLEETTRIO_MSG_ID" $((n * n))"""
"""A worker's script. Its arguments are a log of the tasks that were run, and the `fleettrio` command."""


def pooled(lead: Lead) -> None:
    """Pool: three workers on two hosts share a batch, and each task goes to the first that is free"""
    stage = lead.stage
    members = {"one": stage.alpha, "two": stage.beta, "three": stage.beta}
    log = stage.folder / "pool.log"
    command = shlex.join(["/bin/sh", "-c", _SQUARE, str(log), *COMMAND])
    for name, host in members.items():
        host.call("attach", "--name", name, "--role", "squarer", "--command", command)
    for name, host in members.items():
        stage.narrator.until(f"{name} to join", partial(agent, stage.alpha, f"{name}@{host.name}"), SYNC_TIMEOUT_S)
    numbers = range(1, _TASKS + 1)
    lines = [json.dumps({"to": "role:squarer", "any": True, "text": f"square {number}"}) for number in numbers]
    stage.narrator.say(f"fleettrio send --lines --wait, with {_TASKS} lines such as {lines[-1]}")
    done = lead.call("send", "--lines", "--wait", "--timeout", f"{TURN_TIMEOUT_S:g}", given="\n".join(lines).encode())
    replies = {each["line"]: each["replies"][0] for each in map(json.loads, done.out.splitlines())}
    for number, reply in replies.items():
        stage.narrator.say(f"square {number:<2}  {reply['from']:10}  {reply['text']}")
    expect_equal("replies", {n: reply["text"] for n, reply in replies.items()}, {n: str(n * n) for n in numbers})
    expect_equal("tasks that were run", sorted(map(int, log.read_text().split())), list(numbers))
    shares = Counter(reply["from"] for reply in replies.values())
    summary = ", ".join(f"{count} by {address}" for address, count in sorted(shares.items()))
    stage.narrator.passed(f"every task was run once and answered correctly: {summary}")
    for name, host in members.items():
        host.call("detach", name, "--forget")
