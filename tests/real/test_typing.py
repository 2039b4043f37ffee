"""Delivery through tmux to each idle client, with the pause before Enter that its harness file ships."""

import functools
import statistics
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from fleettrio.schema import Confirm, Send, Wait
from fleettrio.testing.waiting import wait_until
from fleettrio.transports.harness import load_harness
from fleettrio.transports.text.frame import unframe
from tests.real.clients import Client, fleet, word
from tests.real.harnesses import CLIENTS, TERMINALS
from tests.real.model import Model

MESSAGES = 50
SHAPES = {
    "one line": lambda: "",
    "several lines": lambda: f'first {word()}\n\n\tindented "é" && <b>\nlast;\n',
    "long line": lambda: " ".join(word() for _ in range(300)) + " ",
    "20 kB": lambda: "".join(f"line {number} of {word()} {'x' * 40}\n" for number in range(300)),
}
REMOVE_WAITING_HOOK = """
import json, pathlib
file = pathlib.Path.home() / ".claude/settings.json"
settings = json.loads(file.read_text())
for (group,) in settings["hooks"].values():
    group["hooks"] = [hook for hook in group["hooks"] if not hook.get("asyncRewake")]
file.write_text(json.dumps(settings))
"""


def start(client):
    """Start the client. Claude Code runs without the hook that wakes it, which would take the messages."""
    if client.harness != "claude":
        return client.running("launch")
    (client.work / "edit.py").write_text(REMOVE_WAITING_HOOK)
    return client.running("setup", after_setup="python edit.py")


@pytest.fixture(params=[name for name in TERMINALS if CLIENTS[name].typed])
def client(request):
    with ThreadPoolExecutor(1) as pool, fleet(None, "desk") as hosts, Model() as model:
        client = Client(request.param, hosts["desk"], model)
        with start(client):
            client.assert_answers()
            # tmux itself counts and announces the keys, of which the daemon sends only Enter.
            client.tmux("set-option", "-g", "@keys", "0")
            client.tmux("set-hook", "-g", "after-send-keys", "set -gF @keys '#{e|+:#{@keys},1}' ; wait-for -S key")
            yield client, pool


def time_of_next_key(client):
    client.tmux("wait-for", "key")
    return time.monotonic()


def finished_wait(daemon, msg_id):
    """Return the result once the wait is over. A call returns early if the client's screen is still busy."""
    result = daemon.call("wait", Wait(ids=[msg_id]))
    return result if result.done else None


def test_every_message_is_submitted_whole_by_one_enter(client, capsys):
    (client, pool), times = client, {shape: [] for shape in SHAPES}
    harness = load_harness(client.harness)
    with client.host.client() as daemon:
        for number in range(MESSAGES):
            shape, answer = list(SHAPES)[number % len(SHAPES)], word()
            # A body that is too long, or has a tab that the client alters, would be announced by a notice.
            body = f"{SHAPES[shape]()[: harness.max_bytes * 4 // 5]}SAY {answer}"
            if harness.alters("\t"):
                body = body.replace("\t", "    ")
            entered = pool.submit(time_of_next_key, client)
            client.wait_status("idle")
            time.sleep(0.5)  # an idle client has finished drawing its last turn
            began = time.monotonic()
            (sent,) = daemon.call("send", Send(to=[client.name], body=body.encode(), wants_reply=True)).messages
            result = wait_until("it is answered", functools.partial(finished_wait, daemon, sent.msg_id))
            daemon.call("confirm", Confirm(result.cursor))

            assert [one.body for one in result.answers] == [answer.encode()]
            assert [one.via for one in result.messages] == ["tmux"]
            assert client.tmux("show-options", "-gv", "@keys").split() == [str(number + 1)]
            (received,) = client.model.saw(f"SAY {answer}")
            assert unframe(received) == body
            times[shape].append((entered.result() - began, client.model.arrivals[received] - began))

    with capsys.disabled():
        print(f"\n{client.harness}, settle_s = {harness.settle_s}: median ms from the send")
        for shape, pairs in {"all": [pair for each in times.values() for pair in each], **times}.items():
            to_enter, to_model = (1e3 * statistics.median(column) for column in zip(*pairs, strict=True))
            print(f"  {shape:14} to Enter {to_enter:5.0f}, to the model request {to_model:5.0f}")
