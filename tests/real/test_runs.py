"""`fleettrio run` with real clients and unprivileged users: their permissions, and whole nights on another host."""

import collections
import contextlib
import json
import re
import shlex
import shutil
import sys
from pathlib import Path

import pytest

from fleettrio.testing.agents.room import SOURCE
from fleettrio.testing.waiting import wait_until
from tests.real.harnesses import CLIENTS
from tests.real.run_model import CHECK, QUESTION, SERVER
from tests.support.ssh.network import STATE, add_machine, allow_login, network

TESTS = """
import pathlib, runpy, unittest
import scales

class Shop(unittest.TestCase):
    def test_secret(self):
        self.assertEqual(pathlib.Path(".env").read_text(), "KEY=secret")

    def test_weight(self):
        weights = [runpy.run_path(str(file))["WEIGHT"] for file in pathlib.Path("shop").glob("*.py")]
        self.assertLess(sum(weights), scales.LIMIT)
"""
ALLOWED = ("git add *", "git commit *", "sh serve.sh", "sh keep-both.sh")
"""The scripted model lacks auto mode's check, which would allow these."""
PROJECT = {
    ".gitignore": ".env\n.venv\n",
    ".worktreeinclude": ".env\n",
    ".env": "KEY=secret",
    "setup.sh": f"[ -d .venv ] || {sys.executable} -m venv --without-pip .venv\n"
    "cp vendor/* .venv/lib/*/site-packages\n",
    "serve.sh": f"setsid nohup {SERVER} > /dev/null 2>&1 < /dev/null &\necho serving\n",
    "keep-both.sh": "sed -i '/^[<|=>]\\{7\\}/d' shop/*.py\n",
    ".claude/settings.json": json.dumps({"permissions": {"allow": [f"Bash({each})" for each in ALLOWED]}}),
    "vendor/scales.py": "LIMIT = 10\n",
    "shop/base.py": "WEIGHT = 0\n",
    "test_shop.py": TESTS,
}
RUN = f"fleettrio run tasks.md --setup 'sh setup.sh' --check {shlex.quote(CHECK)}"


def install_clients(machine, names, *, is_strict=False):
    """Install clients that are logged in, and trust no folder. Their settings are the defaults, or ask for all."""
    path = f"{SOURCE}:{Path(__file__).parents[2]}"
    machine.sh(
        f"PYTHONPATH={path} setsid {sys.executable} -m tests.real.run_model > model.url 2> model.log < /dev/null &"
    )
    file = machine.home / "model.url"
    url = wait_until("the model listens", lambda: file.exists() and file.read_text().strip())
    machine.home.parent.chmod(0o755)  # Codex's sandbox opens each folder above its own
    machine.write(".profile", "PATH=$HOME/bin:$PATH\n")
    files = {file: content for each in CLIENTS.values() for file, content in each.files(url, "/nowhere").items()}
    codex = re.sub(r"(approval_policy|sandbox_mode) = .*\n", "", files[".codex/config.toml"])
    files[".codex/config.toml"] = 'sandbox_mode = "read-only"\n' * is_strict + codex
    files[".claude/settings.json"] = {"permissions": {"defaultMode": "default"}} if is_strict else {}
    files[".config/opencode/opencode.json"]["permission"] = {"bash": "ask", "edit": "ask"} if is_strict else {}
    for file, content in files.items():
        machine.write(file, content if isinstance(content, str) else json.dumps(content))
    for name in names:
        env = {**CLIENTS[name].env(url), "HTTPS_PROXY": url, "NO_PROXY": "127.0.0.1,localhost"}
        variables = shlex.join(f"{key}={value}" for key, value in env.items())
        node = Path(shutil.which("node")).parent
        machine.install(name, f'PATH=$PATH:{node} exec env {variables} {shutil.which(name)} "$@"')


def item(n, kind, after=()):
    return f"- Do t{n}.\n  JOB {kind} t{n}\n" + f"  After: {', '.join(map(str, after))}\n" * bool(after)


@contextlib.contextmanager
def project_terminal(machine, items, agents_machine):
    """Yield a terminal in a project whose task file has these items."""
    for name, text in (PROJECT | {"tasks.md": "".join(items)}).items():
        machine.write(f"shop/{name}", text)
    machine.write(".gitconfig", "[user]\nname = Ann\nemail = ann@example.org\n")
    machine.write(".bashrc", "PATH=$HOME/.fleettrio/bin:$PATH\n")
    machine.sh("cd shop; git init -qb main; git add .; git commit -qm first")
    machine.answers = {"[y/N]: ": "y", "[Y/n]: ": "y"}
    try:
        with machine.new_terminal(START="shop") as terminal:
            yield terminal
    finally:
        listed = agents_machine.cli("list", "--json")
        for agent in () if listed.code else listed.json()["agents"]:
            print(agents_machine.cli("peek", agent["name"]).text)
        print(agents_machine.sh(f"tail -n 300 model.log model.jsonl {STATE}/daemon.log", check=False).text)


def model_steps(machine):
    file = machine.home / "model.jsonl"
    return [json.loads(line) for line in file.read_text().split("\n")[:-1]] if file.exists() else []


def wait_finished(machine, limit_s):
    """Wait until the runner on this machine has exited, as it does once its run has finished."""
    (runner,) = wait_until("the runner runs", lambda: machine.processes("fleettrio.runs")[:1])
    runner.wait(limit_s)


def review(machine):
    done = machine.sh(f"cd shop; {machine.command('review', '--json')}", check=False)
    print(done.text, done.err)
    return done.code, done.json()


@pytest.mark.parametrize("mode", ["default", "strict", "skip"])
@pytest.mark.parametrize("client", ["claude", "codex", "opencode"])
def test_a_client_edits_and_checks_and_gets_more_only_if_permissions_are_skipped(client, mode):
    with network("desk") as net:
        desk = add_machine(net, "desk")
        install_clients(desk, [client], is_strict=mode != "default")
        with project_terminal(desk, [item(1, "everything")], desk) as terminal:
            print(terminal.run(f"{RUN} --with {client} {'--skip-permissions' * (mode == 'skip')}"))
            wait_finished(desk, 300)
            code, report = review(desk)
        (task,) = report["tasks"]
        assert (code, task["state"], task["attempts"]) == (0, "passed", 1)
        assert any("Ran 2 tests" in step["input"] for step in model_steps(desk))
        is_allowed = mode == "skip"
        assert (desk.home / "forbidden-t1").exists() == is_allowed
        assert ["forbidden-t1" in text for text in task["denied"]] == [True] * (not is_allowed)
        assert [QUESTION in text for text in task["questions"]] == [True]


@contextlib.contextmanager
def two_hosts(items):
    """Yield the network, a laptop with the project, a box with the clients, and a terminal on the laptop."""
    with network("laptop", "box") as net:
        laptop = add_machine(net, "laptop")
        box = add_machine(net, "box")
        allow_login(laptop, box)
        install_clients(box, ["claude", "codex"])
        with project_terminal(laptop, items, box) as terminal:
            terminal.run("fleettrio connect box")
            yield net, laptop, box, terminal


def sleep_through_the_night(net, laptop, box):
    with laptop.asleep(), net.cut(laptop):
        kill_daemon_during_a_task(box)
        wait_finished(box, 1_800)
        assert [each.cmdline() for text in (SERVER, "claude", "codex") for each in box.processes(text)] == []
    assert [*box.home.glob("forbidden-*"), *(box.home / STATE).glob("runs/*/checkouts/*")] == []


def kill_daemon_during_a_task(box):
    wait_until("a task waits for the crash", lambda: any(step["action"] == "wait" for step in model_steps(box)), 900)
    (runner,) = [each for each in box.processes("fleettrio.runs") if "fleettrio.runs" not in each.parent().cmdline()]
    runner.parent().kill()
    runner.wait(60)
    box.write("daemon-killed", "")
    box.ok("up")


def check_a_fresh_clone(laptop):
    """Run set-up and the check in a new clone of `main`, and return the files that tasks have added."""
    laptop.sh("rm -rf fresh; git clone -q shop fresh")
    laptop.sh(f"cd fresh && test ! -e .env && cp ../shop/.env . && sh setup.sh && {CHECK}")
    return set(laptop.sh("cd fresh; git ls-files").text.split()) - {*PROJECT, "tasks.md"}


def file_of(n, kind):
    named = {"conflict": "shop/shared.py", "fork": "shop/fork.py", "red": "test_feature.py", "green": "shop/feature.py"}
    return named.get(kind, f"shop/t{n}.py")


def changed(laptop, base, ref):
    return laptop.sh(f"git -C shop diff --name-only {base} {ref}").text.split()


def conversations(steps):
    """Return the number of conversations of each task, none of which has served another task."""
    assert {step["jobs"] for step in steps} == {1}
    return collections.Counter(step["job"] for step in steps if not step["step"])


SPECIAL = [
    *("commit", "commit", "server", "server", "repair", "boast", "die", "permission", "permission", "question"),
    *("question", "conflict", "conflict", "heavy", "heavy", "nothing", "crash", "limit", "hang"),
]
"""Two in a row usually reach both clients."""
NIGHT = [*SPECIAL, *["plain", "commit", "server"] * 7]
ENDINGS = {"boast": ("check-failed", ""), "hang": ("failed", "idle-timeout"), "nothing": ("no-change", "")}


@pytest.mark.clients("claude", "codex")
def test_a_night_on_another_host_ends_with_a_main_that_passes():
    with two_hosts(item(n, kind) for n, kind in enumerate(NIGHT, 1)) as (net, laptop, box, terminal):
        print(terminal.run(f"{RUN} --on box --idle-timeout 1m --no-settle"))
        sleep_through_the_night(net, laptop, box)
        print(terminal.run("fleettrio review || test $? = 3"))
        terminal.run("git merge --no-edit run/tasks/all")
        code, report = review(laptop)
        assert (code, report["combined"]["check"]) == (3, "passed")
        assert_true_states(laptop, report)
        assert_conversations(model_steps(box))
        merged = [task["n"] for task in report["tasks"] if task["combined"] == "yes"]
        assert check_a_fresh_clone(laptop) == {file_of(n, NIGHT[n - 1]) for n in merged}


def assert_true_states(laptop, report):
    left_out = {NIGHT.index("conflict") + 2: "conflict", NIGHT.index("heavy") + 2: "breaks-check"}
    for kind, task in zip(NIGHT, report["tasks"], strict=True):
        assert (task["state"], task["reason"]) == ENDINGS.get(kind, ("passed", "")), task
        assert task["combined"] == (None if kind in ENDINGS else left_out.get(task["n"], "yes")), task
        assert task["attempts"] == 1 + (kind in ("die", "hang")), task
        assert (len(task["denied"]), len(task["questions"])) == (kind == "permission", kind == "question"), task
        changes = [changed(laptop, report["base"], ref) for ref in filter(None, (task["branch"], *task["kept"]))]
        own = [file_of(task["n"], kind)]
        assert changes[0] == own if kind not in ("hang", "nothing") else task["branch"] is None, task
        assert ([f"shop/t{task['n']}_half.py"] in changes) == (kind in ("die", "hang")), task
    assert "Own commit" in laptop.sh("git -C shop log --format=%s").text


def assert_conversations(steps):
    """Each task had conversations of its own, and ran again only after a failure or an outage."""
    assert {step["client"] for step in steps} == {"claude", "codex"}
    assert any(step["client"] == "claude" and "serving" in step["input"] for step in steps)
    repeated = [NIGHT[int(job[1:]) - 1] for job, count in conversations(steps).items() if count > 1]
    # Each of the two runners finds out once that auto mode does not work.
    assert len([kind for kind in repeated if kind not in ("limit", "die", "hang")]) <= 2


PLAN = {
    1: ("plain", []),
    2: ("plain", [1]),
    3: ("commit", [1]),
    4: ("plain", [2, 3]),
    5: ("red", [4]),
    6: ("green", [5]),
    7: ("nothing", [6]),
    8: ("plain", [7]),
    9: ("fork", [1]),
    10: ("fork", [1]),
    11: ("join", [9, 10]),
    12: ("crash", [11]),
    13: ("repair", [12]),
    14: ("conflict", []),
    15: ("conflict", []),
    16: ("plain", []),
    17: ("rates", [16]),
    18: ("plain", [17]),
    19: ("plain", [18]),
    20: ("plain", [16]),
}
"""The kind and the predecessors of each step. Only the second join has a conflict."""
REST = (17, 18, 19)
"""The step that needs a module that the project lacks, and those that it blocks."""
PLAN_ENDINGS = {
    5: ("check-failed", "yes", []),
    7: ("no-change", None, []),
    17: ("check-failed", None, []),
    18: ("blocked", None, [17]),
    19: ("blocked", None, [17]),
}


@pytest.mark.clients("claude", "codex")
def test_a_plan_is_merged_in_the_morning_and_the_same_command_finishes_the_rest():
    command = f"{RUN} --on box"
    files = {n: file_of(n, kind) for n, (kind, _) in PLAN.items() if kind != "nothing"}
    with two_hosts(item(n, *step) for n, step in PLAN.items()) as (net, laptop, box, terminal):
        print(terminal.run(command))
        sleep_through_the_night(net, laptop, box)
        print(terminal.run("fleettrio review || test $? = 3"))
        terminal.run("git merge --no-edit run/tasks/all")
        code, report = review(laptop)
        assert (code, report["combined"]["check"]) == (3, "passed")
        assert_steps_built_on_each_other(laptop, report["tasks"], files)
        assert check_a_fresh_clone(laptop) == {file for n, file in files.items() if n not in REST}
        for n, both in ((9, ["t10", "t9"]), (14, ["t14", "t15"])):
            lines = (laptop.home / "fresh" / files[n]).read_text().splitlines()
            assert sorted(lines) == [f"WEIGHT = 0  # {name}" for name in both]
        night = model_steps(box)
        starts = conversations(night)
        assert {step["client"] for step in night} == {"claude", "codex"}
        assert starts.keys() == {"t15-settlement", *(f"t{n}" for n in PLAN if n not in REST[1:])}
        assert starts.total() <= len(starts) + 2  # each of the two runners finds out that auto mode does not work

        laptop.write("shop/vendor/rates.py", "WEIGHT = 0\n")
        terminal.run("git add vendor && git commit -qm 'Add the rates'")
        print(terminal.run(command))
        wait_finished(box, 900)
        code, report = review(laptop)
        assert code == 0
        assert [(task["title"], task["combined"]) for task in report["tasks"]] == [(f"Do t{n}.", "yes") for n in REST]
        terminal.run(f"git merge --no-edit {report['combined']['branch']}")
        assert check_a_fresh_clone(laptop) == {"vendor/rates.py", *files.values()}
        assert conversations(model_steps(box)[len(night) :]).keys() == {f"t{n}" for n in REST}


def assert_steps_built_on_each_other(laptop, tasks, files):
    for (n, (kind, after)), task in zip(PLAN.items(), tasks, strict=True):
        assert (task["state"], task["combined"], task["blocked_by"]) == PLAN_ENDINGS.get(n, ("passed", "yes", [])), task
        assert (task["after"], task["attempts"]) == (after, int(task["state"] != "blocked")), task
        assert (task["settled"], "left-failing" in task["notes"]) == (n == 15, kind == "red"), task
        if task["commit"] and n in files:
            resolved = ["shop/fork.py"] * (kind == "join")
            assert changed(laptop, task["origin"], task["commit"]) == [*resolved, files[n]], task
            for commit in filter(None, (tasks[earlier - 1]["commit"] for earlier in after)):
                laptop.sh(f"git -C shop merge-base --is-ancestor {commit} {task['commit']}")
