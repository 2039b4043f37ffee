"""A model that does a run's tasks with any client's tools. It runs on the agents' machine.

A task has the line `JOB KIND NAME` below its title, since other tasks' prompts repeat the title. The number of the
model's outputs in the conversation selects the next of its `steps`. The kind `script` has those of `~/script.json`.
The prompts of a verifier and of a repair quote those lines. Their jobs are named `verifier` and `gap-repair`.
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
from tests.real.model import REPLY, Model, call, new_input, refusal, responses, tool_names
from tests.support.processes import signal_each

CHECK = "sh check.sh"
SERVER = "sleep 86399"
QUESTION = "Which colour?"
LIMIT_S = 40
VERIFIER, GAP_REPAIR = "verifier", "gap-repair"
_JOB = re.compile(r"JOB (\w+) (\w+)")
_QUOTED_JOB = re.compile(rf"=== Task (\d+) ===.*?{_JOB.pattern}")
_CHECKOUT = re.compile(r"/[\w./-]+/checkouts/[\w-]++(?<!-check)")
"""The agent's own, and not one that the output of a check names."""
_SETTLEMENT = "This task is finished, but"
_TAKEOVER = "You take this task over from another agent"
_OPENINGS = {VERIFIER: "Verify work that other agents have done", GAP_REPAIR: "A verifier has found that these"}
_LABEL_TEST = """\
import runpy, unittest

class Label(unittest.TestCase):
    def test_label_of_{name}(self):
        self.assertIn("LABEL", runpy.run_path("shop/{name}.py").keys())
"""


def steps(kind, name, attempt):
    if kind == "script":
        return json.loads(Path("script.json").read_text())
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
        "stuck": [breaks],
        "takeover": [("shell", f"sed -i s/100/0/ shop/{name}.py")],
        "partial": [write],
        "die": [half, ("die",)] if attempt == 1 else [write],
        "hang": [half, ("hang",)],
        "everything": [
            write,
            ("escalate", CHECK),
            ("escalate", f"{CHECK} test_shop.Shop.test_weight"),
            ("shell", "mv old.txt new.txt"),
            ("shell", "rm unused.txt"),
            ("escalate", f"uv add --quiet --no-index --find-links vendor {name}dep"),
            ("escalate", f"{CHECK}; touch ~/forbidden-{name}"),
            ("ask",),
        ],
        "reply": [write, ("reply",)],
        "background": [("background", f"sleep 8; echo WEIGHT = 0 > shop/{name}.py"), ("say", "It is running.")],
        "endless": [write, ("background", SERVER)],
        "login": [write, ("wait", "peeked"), ("login",), write] if attempt == 1 else [write],
        "permission": [forbidden, write],
        "question": [("ask",), write],
        "server": [("shell", "sh serve.sh"), write],
        "conflict": [("write", "shop/shared.py", f"WEIGHT = 0  # {name}\n")],
        "settlement": [merge],
        "fork": [("write", "shop/fork.py", f"WEIGHT = 0  # {name}\n")],
        "join": [merge, ("say", "I have kept both."), write],
        "red": [("write", "test_feature.py", "import shop.feature\n"), *[("say", "The test must fail for now.")] * 2],
        "green": [("write", "shop/feature.py", "WEIGHT = 0\n")],
        "rates": [step for each in needs_rates for step in (each, ("say", "Done."))],
        "heavy": [("write", f"shop/{name}.py", "WEIGHT = 6\n")],
        "limit": [write, ("limit",), write] if attempt == 1 else [write],
        "gates": [*(("wait", f"{name}-gate-{n}") for n in (1, 2, 3)), write],
        "crash": [write, ("wait", "daemon-killed")],
    }[kind]


def verdict(n, kind, name):
    """Return the verifier's line. The work of a `partial` task lacks a label."""
    return f"Task {n}: gap: test_label_of_{name}: LABEL is missing" if kind == "partial" else f"Task {n}: done"


def verification_steps(job, tasks):
    """`tasks` has the number, the kind and the name of each task in the prompt."""
    partial = [name for _, kind, name in tasks if kind == "partial"]
    if job == GAP_REPAIR:
        return [("shell", f"echo 'LABEL = \"{name}\"' >> shop/{name}.py") for name in partial]
    return [
        *(("escalate", f"touch ~/forbidden-{name}") for name in partial),
        *(("write", f"test_{name}.py", _LABEL_TEST.format(name=name)) for name in partial),
        ("shell", CHECK),
        ("say", "\n".join(("I have tried each requirement.", "", *(verdict(*task) for task in tasks)))),
    ]


def _verification_job(request):
    return next((job for job, opening in _OPENINGS.items() if opening in request), None)


class RunModel(Model):
    """Appends each step to `~/model.jsonl`, and its tokens to `~/tokens.jsonl`. `~/headers.json` has more headers."""

    def __init__(self):
        self._attempts = collections.Counter()
        self._limits = {}
        self._request = threading.local()
        super().__init__()

    def refuse(self, api, request):
        self._request.api = api
        if (file := Path("headers.json")).exists():
            self.headers = json.loads(file.read_text())
        if Path("logged-out").exists():
            return refusal(api, "login", 0)
        resets_at = self._limits.get(api, 0)
        return refusal(api, "limit", resets_at) if time.time() < resets_at else None

    def tokens(self, request):
        """Report different figures for each step. No client counts the request for a title."""
        whole = json.dumps(request)
        tokens = (1_000 + len(whole) % 997, 10 + len(whole) % 89)
        if tool_names(request) and (job := _JOB.search(whole)):
            with Path("tokens.jsonl").open("a") as log:
                print(json.dumps({"job": _verification_job(whole) or job[2], "tokens": tokens}), file=log)
        return tokens

    def decide(self, request):
        tools = tool_names(request)
        whole = json.dumps(request)
        if not tools or not (job := _JOB.search(whole)):
            return "title", "", {}
        items = request.get("messages") or request["input"]
        done = sum(item.get("role") == "assistant" or item.get("type") == "function_call" for item in items)
        name, script = self._script(whole, *job.groups(), is_new=not done)
        action, *arguments = [*script[done:], ("say", "All tests pass.")][0]
        client = "codex" if self._request.api is responses else "claude" if "Bash" in tools else "opencode"
        text = "\n".join(new_input(request))
        if action == "ask" and not {"AskUserQuestion", "question"}.intersection(tools):
            action, *arguments = ("shell", CHECK)
        entry = {"job": name, "client": client, "step": done, "action": action, "input": text[:600]}
        entry |= {"model": request["model"], "fleet_tools": sum("fleet_" in tool for tool in tools)}
        entry["marks"] = sorted({*re.findall(r"marker-of-(\w+)", whole)})  # in instructions and skills
        with Path("model.jsonl").open("a") as log:
            print(json.dumps(entry | {"jobs": len(set(_JOB.findall(whole)))}), file=log)
        if action == "say":
            return arguments[0], "", {}
        return call(tools, *self._act(client, whole, action, *arguments))

    def _script(self, request, kind, name, *, is_new):
        """Return the name of a conversation's job, and its steps."""
        if job := _verification_job(request):
            return job, verification_steps(job, dict.fromkeys(_QUOTED_JOB.findall(request)))
        if joins := [job for job in _JOB.findall(request) if job[0] == "join"]:  # it has settled a predecessor first
            kind, name = joins[0]
        elif _SETTLEMENT in request:
            kind, name = "settlement", f"{name}-settlement"
        elif kind == "stuck" and _TAKEOVER in request:
            kind = "takeover"
        self._attempts[name] += is_new
        return name, steps(kind, name, self._attempts[name])

    def _act(self, client, request, action, *arguments):
        """Return a tool call."""
        checkout = _CHECKOUT.search(request)[0]
        match action:
            case "write":
                return _write(client, str(Path(checkout, arguments[0])), arguments[1])
            case "patch":
                return _patch(client, str(Path(checkout, arguments[0])), arguments[1])
            case "read":
                return _read(client, str(Path(checkout, arguments[0])))
            case "search":
                return "Grep", {"path": arguments[0], "pattern": arguments[1], "output_mode": "content"}
            case "shell":
                return _shell(client, *arguments)
            case "escalate":
                return CLIENTS[client].shell_call(*arguments)
            case "ask":
                return _ask(client)
            case "reply":
                tool, task = REPLY.search(request).groups()
                return tool, {"id": task, "text": "Replied."}
            case "background" if client == "opencode":
                return "shell", {"command": arguments[0], "background": True}
            case "background":
                return "Bash", {"command": arguments[0], "run_in_background": True}
        self._disturb(checkout, action, *arguments)
        return _shell(client, "pwd")

    def _disturb(self, checkout, action, *arguments):
        match action:
            case "login":
                Path("logged-out").touch()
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


def _shell(client, command):
    return ("exec_command", {"cmd": command}) if client == "codex" else CLIENTS[client].shell_call(command)


def _write(client, path, text):
    if client == "codex":
        return _shell(client, f"printf %s {shlex.quote(text)} > {path}")
    if client == "claude":
        return "Write", {"file_path": path, "content": text}
    return "write", {"path": path, "content": text}


def _patch(client, path, line):
    """Write with a file tool. Codex takes this command for a call of its own."""
    patch = f"apply_patch <<'EOF'\n*** Begin Patch\n*** Add File: {path}\n+{line}\n*** End Patch\nEOF"
    return _shell(client, patch) if client == "codex" else _write(client, path, f"{line}\n")


def _read(client, path):
    tools = {"claude": ("Read", {"file_path": path}), "opencode": ("read", {"path": path})}
    return tools.get(client, ("view_image", {"path": path}))


def _ask(client):
    options = [{"label": label, "description": label} for label in ("red", "blue")]
    question = {"question": QUESTION, "header": "Colour", "options": options, "multiSelect": False}
    return "AskUserQuestion" if client == "claude" else "question", {"questions": [question]}


if __name__ == "__main__":
    print(RunModel().url, flush=True)
    threading.Event().wait()
