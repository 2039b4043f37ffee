"""A host's messages, agents and files, through each interface."""

import contextlib
import http.client
import json
import random
import sys
import urllib.parse

from fleettrio.bench.benchmarks.history import wait_for_index
from fleettrio.bench.benchmarks.tenfold.meter import Meter
from fleettrio.bench.busy_agents import add_busy_agents
from fleettrio.bench.processes import MeasurementFailed, Process, last_line, run_process
from fleettrio.schema import Attach, Empty, History, Send, SendMany
from fleettrio.testing.dashboard import running_dashboard
from fleettrio.testing.histories import make_history

_WORKER = "client.serve(lambda task: f'I have triaged this.\\n\\n{task.text[::-1]}\\n\\nIt needs no fix.')"
_MAP = """
log = "Traceback (most recent call last):\\n" + '  File "shop/cart.py", line 7, in total\\n' * 6
print(len([*client.map("worker", (f"Triage crash {{number}}.\\n\\n{{log}}" for number in range({})))]))
"""
_CALLS = 20
"""How often a quick call is repeated, because the CPU time of a live process has a resolution of 10 ms."""


def _program(meter: Meter, code: str, token: str) -> contextlib.AbstractContextManager[Process]:
    command = [sys.executable, "-P", "-c", f"import fleettrio\nclient = fleettrio.connect()\n{code}"]
    return run_process(command, b"", {**meter.host.env, "FLEETTRIO_TOKEN": token})


def _python(meter: Meter, name: str, code: str, expected: int) -> None:
    """Measure a program that prints a number."""
    with meter.measuring(name), _program(meter, code, meter.host.operator_token) as process:
        if (found := int(last_line(process))) != expected:
            raise MeasurementFailed(f"{name} gave {found} results instead of {expected}")


def report(meter: Meter, messages: int) -> str:
    """Have a worker answer tasks, and report on them. Return the worker's token."""
    with meter.host.client() as operator:
        token: str = operator.call("attach", Attach(name="worker")).token
    with _program(meter, _WORKER, token):
        _python(meter, "map", _MAP.format(messages // 2), messages // 2)
    wait_for_index(meter.host)
    if f"{messages // 2} tasks since" not in meter.time("since", "status", "--since", "12h"):
        raise MeasurementFailed("status --since did not count every task")
    return token


def busy_host(meter: Meter, messages: int) -> None:
    """Continue `report` with an agent for every 100 messages, and a tenth as many messages that stay unread."""
    token = report(meter, messages)
    _python(meter, "python-history", "print(len(client.history(limit=None)))", messages)
    batch = meter.folder / "batch.txt"
    batch.write_text("".join(f"Translate chapter {number}\n" for number in range(messages // 20)))
    with _program(meter, _WORKER, token):
        meter.time("each", "send", "worker", "--each", str(batch))
    _, task = add_busy_agents(meter.host, range(messages // 100), make_history(meter.folder / "project", 1))
    _socket(meter, messages // 100)
    for name in ("list", "status", "inbox", "history", "doctor"):
        meter.time(name, name)
    meter.time("search", "history", "--search", "crash 7.")
    meter.time("trace", "trace", task)
    meter.time("backup", "backup", str(meter.folder / "backup"))
    _mcp(meter, token)
    _dashboard(meter)
    _attachment(meter, messages * 2_048)


def _socket(meter: Meter, agents: int) -> None:
    with meter.host.client() as operator:
        with meter.measuring("socket-send"):
            for number in range(agents):
                sends = [Send(to=[name], body=b"A build has ended.") for name in [f"busy-{number}"] * 8 + ["human"] * 2]
                results = operator.call("send_many", SendMany(sends)).results
                if any(sent.error or sent.messages[0].exit_code for sent in results):
                    raise MeasurementFailed("a message was refused")
        wait_for_index(meter.host)
        with meter.measuring("socket-read"):
            for _ in range(_CALLS):
                operator.call("status", Empty())
                operator.call("history", History(search="crash 7."))


def _mcp(meter: Meter, token: str) -> None:
    hello = {"protocolVersion": "2025-11-25", "capabilities": {}, "clientInfo": {"name": "bench", "version": "1"}}
    tools = {"fleet_list": {}, "fleet_trace": {}, "fleet_read": {"search": "crash 7."}}
    with meter.host.popen("mcp", token=token) as process:

        def call(method: str, parameters: object) -> None:
            request = {"jsonrpc": "2.0", "id": 1, "method": method, "params": parameters}
            process.stdin.write(f"{json.dumps(request)}\n".encode())
            process.stdin.flush()
            answer = json.loads(process.stdout.readline() or "{}")
            if "result" not in answer or answer["result"].get("isError"):
                raise MeasurementFailed(f"an MCP call failed: {answer}")

        call("initialize", hello)
        with meter.measuring("mcp"):
            for name in [*tools] * _CALLS:
                call("tools/call", {"name": name, "arguments": tools[name]})


def _dashboard(meter: Meter) -> None:
    """Follow the events of the page with a search, until each of its parts has arrived."""
    with running_dashboard(meter.host) as url, meter.measuring("dashboard"):
        link = urllib.parse.urlsplit(url)
        headers = {"Authorization": f"Bearer {link.fragment.rpartition('=')[2]}"}
        for _ in range(_CALLS // 4):
            with contextlib.closing(http.client.HTTPConnection(link.netloc, timeout=60)) as connection:
                connection.request("GET", "/api/events?view=conversations&words=crash+7.", headers=headers)
                events = (json.loads(line[5:]) for line in connection.getresponse() if line.startswith(b"data:"))
                missing = {f"{topic}_error" for topic in ("fleet", "attention", "places", "activity", "search")}
                while missing:
                    event = next(events, dict.fromkeys(missing, "the stream has ended"))
                    if errors := [event[key] for key in missing if event.get(key)]:
                        raise MeasurementFailed(f"the dashboard failed: {errors[0]}")
                    missing -= event.keys()


def _attachment(meter: Meter, size: int) -> None:
    file = meter.folder / "recording.bin"
    file.write_bytes(random.Random(0).randbytes(size))  # noqa: S311 - sample data
    with meter.measuring("attachment"):
        sent = json.loads(meter.command("send", "human", "The recording.", "--attach", str(file), "--json"))
        meter.command("files", sent["messages"][0]["msg_id"], "--to", str(meter.folder / "saved"))
