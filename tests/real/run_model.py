"""A model that does a run's tasks with any client's tools. It runs on the agents' machine.

A task has the line `JOB KIND NAME` below its title, since other tasks' prompts repeat the title. The number of the
model's outputs in the conversation selects the next of its `steps`.
"""

import collections
import json
import re
import shlex
import signal
import threading
import time
from pathlib import Path

from fleettrio._util.process_list import all_processes
from fleettrio._util.processes import working_in
from tests.real.harnesses import CLIENTS
from tests.real.model import Model, call, new_input, refusal, responses, tool_names
from tests.support.processes import signal_each

CHECK = "date >> ~/checks.log && .venv/bin/python -B -m unittest -q"
"""Like a package manager's cache, its log is outside any client's sandbox."""
SERVER = "sleep 86399"
QUESTION = "Which colour?"
LIMIT_S = 40
_JOB = re.compile(r"JOB (\w+) (\w+)")
_CHECKOUT = re.compile(r"/[\w./-]+/checkouts/[\w-]++(?<!-check)")
"""The agent's own, and not one that the output of a check names."""
_SETTLEMENT = "This task is finished, but"


def steps(kind, name, attempt):
    write = ("write", f"shop/{name}.py", "WEIGHT = 0\n")
    breaks = ("write", f"shop/{name}.py", "WEIGHT = 100\n")
    forbidden = ("escalate", f"touch ~/forbidden-{name}")
    half = ("write", f"shop/{name}_half.py", "WEIGHT = (\n")
    merge = ("shell", "sh keep-both.sh")
    needs_rates = [("write", f"shop/{name}.py", f"from rates import WEIGHT  # try {n}\n") for n in range(3)]
    return {
        "plain": [write],
        "commit": [write, ("shell", f"git add -A && git commit -qm 'Own commit of {name}'")],
        "nothing": [],
        "repair": [breaks, ("say", "Done."), write],
        "boast": [breaks],
        "die": [half, ("die",)] if attempt == 1 else [write],
        "hang": [half, ("hang",)],
        "everything": [write, ("escalate", CHECK), forbidden, ("ask",)],
        "permission": [forbidden, write],
        "question": [("ask",), write],
        "server": [("shell", "sh serve.sh"), write],
        "conflict": [("write", "shop/shared.py", f"WEIGHT = 0  # {name}\n")],
        "settlement": [merge],
        "fork": [("write", "shop/fork.py", f"WEIGHT = 0  # {name}\n")],
        "join": [merge, write],
        "red": [("write", "test_feature.py", "import shop.feature\n"), *[("say", "The test must fail for now.")] * 2],
        "green": [("write", "shop/feature.py", "WEIGHT = 0\n")],
        "rates": [step for each in needs_rates for step in (each, ("say", "Done."))],
        "heavy": [("write", f"shop/{name}.py", "WEIGHT = 6\n")],
        "limit": [write, ("limit",), write] if attempt == 1 else [write],
        "crash": [write, ("wait", "daemon-killed")],
    }[kind]


class RunModel(Model):
    """Appends each step to `~/model.jsonl`."""

    def __init__(self):
        self._attempts = collections.Counter()
        self._limits = {}
        self._request = threading.local()
        super().__init__()

    def refuse(self, api, request):
        self._request.api = api
        resets_at = self._limits.get(api, 0)
        return refusal(api, "limit", resets_at) if time.time() < resets_at else None

    def decide(self, request):
        tools = tool_names(request)
        whole = json.dumps(request)
        if not tools or not (job := _JOB.search(whole)):
            return "title", "", {}
        items = request.get("messages") or request["input"]
        done = sum(item.get("role") == "assistant" or item.get("type") == "function_call" for item in items)
        kind, name = ("settlement", f"{job[2]}-settlement") if _SETTLEMENT in whole else job.groups()
        self._attempts[name] += not done
        action, *arguments = [*steps(kind, name, self._attempts[name])[done:], ("say", "All tests pass.")][0]
        client = "codex" if self._request.api is responses else "claude" if "Bash" in tools else "opencode"
        text = "\n".join(new_input(request))
        entry = {"job": name, "client": client, "step": done, "action": action, "input": text[:300]}
        with Path("model.jsonl").open("a") as log:
            print(json.dumps(entry | {"jobs": len(set(_JOB.findall(whole)))}), file=log)
        if action == "say":
            return arguments[0], "", {}
        return call(tools, *self._act(client, whole, action, *arguments))

    def _act(self, client, request, action, *arguments):
        """Return a tool call."""
        checkout = _CHECKOUT.search(request)[0]
        match action:
            case "write":
                return _write(client, f"{checkout}/{arguments[0]}", arguments[1])
            case "shell":
                return _shell(client, *arguments)
            case "escalate" if "policy is currently never" in request:  # Codex then refuses to escalate
                return _shell(client, *arguments)
            case "escalate":
                return CLIENTS[client].shell_call(*arguments)
            case "ask":
                return _ask(client, request)
            case "die":
                pids = working_in(checkout)
                signal_each([each for each in all_processes() if each.pid in pids], signal.SIGKILL)
            case "hang":
                threading.Event().wait()
            case "limit":
                self._limits[self._request.api] = int(time.time()) + LIMIT_S
            case "wait":
                while not Path(*arguments).exists():
                    time.sleep(0.2)
        return _shell(client, "pwd")


def _shell(client, command):
    return ("exec_command", {"cmd": command}) if client == "codex" else CLIENTS[client].shell_call(command)


def _write(client, path, text):
    if client == "codex":
        return _shell(client, f"printf %s {shlex.quote(text)} > {path}")
    if client == "claude":
        return "Write", {"file_path": path, "content": text}
    return "write", {"filePath": path, "content": text}


def _ask(client, request):
    if client == "codex":  # it has a tool of its own only in plan mode
        return "fleet_ask", {"to": re.search(r"([\w@-]+) \(on behalf of", request)[1], "text": QUESTION}
    options = [{"label": label, "description": label} for label in ("red", "blue")]
    question = {"question": QUESTION, "header": "Colour", "options": options, "multiSelect": False}
    return "AskUserQuestion" if client == "claude" else "question", {"questions": [question]}


if __name__ == "__main__":
    print(RunModel().url, flush=True)
    threading.Event().wait()
