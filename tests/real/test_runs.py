"""`fleettrio run` with real clients and unprivileged users: their permissions, and a whole night on another host."""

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
PROJECT = {
    ".gitignore": ".env\n.venv\n",
    ".worktreeinclude": ".env\n",
    ".env": "KEY=secret",
    "setup.sh": f"[ -d .venv ] || {sys.executable} -m venv --without-pip .venv\n"
    "cp vendor/* .venv/lib/*/site-packages\n",
    "serve.sh": f"setsid nohup {SERVER} > /dev/null 2>&1 < /dev/null &\necho serving\n",
    # The scripted model lacks auto mode's check, which would allow these.
    ".claude/settings.json": json.dumps(
        {"permissions": {"allow": ["Bash(git add *)", "Bash(git commit *)", "Bash(sh serve.sh)"]}}
    ),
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


@contextlib.contextmanager
def project_terminal(machine, kinds, agents_machine):
    """Yield a terminal in a project that has a task of each of these kinds."""
    tasks = "".join(f"- JOB {kind} t{n}\n" for n, kind in enumerate(kinds, 1))
    for name, text in (PROJECT | {"tasks.md": tasks}).items():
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
        with project_terminal(desk, ["everything"], desk) as terminal:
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


SPECIAL = [
    *("commit", "commit", "server", "server", "repair", "boast", "die", "permission", "permission", "question"),
    *("question", "conflict", "conflict", "heavy", "heavy", "nothing", "crash", "limit", "hang"),
]
"""Two in a row usually reach both clients."""
NIGHT = [*SPECIAL, *["plain", "commit", "server"] * 7]
ENDINGS = {"boast": ("check-failed", ""), "hang": ("failed", "idle-timeout"), "nothing": ("no-change", "")}


@pytest.mark.clients("claude", "codex")
def test_a_night_on_another_host_ends_with_a_main_that_passes():
    with network("laptop", "box") as net:
        laptop = add_machine(net, "laptop")
        box = add_machine(net, "box")
        allow_login(laptop, box)
        install_clients(box, ["claude", "codex"])
        with project_terminal(laptop, NIGHT, box) as terminal:
            terminal.run("fleettrio connect box")
            print(terminal.run(f"{RUN} --on box --idle-timeout 1m"))
            with laptop.asleep(), net.cut(laptop):
                kill_daemon_during_a_task(box)
                wait_finished(box, 1_800)
                left = [each.cmdline() for text in (SERVER, "claude", "codex") for each in box.processes(text)]
            print(terminal.run("fleettrio review || test $? = 3"))
            terminal.run("git merge --no-edit run/tasks/all")
            code, report = review(laptop)
        assert (code, report["combined"]["check"], left) == (3, "passed", [])
        assert_true_states(laptop, report)
        assert_conversations(model_steps(box))
        assert [*box.home.glob("forbidden-*"), *(box.home / STATE).glob("runs/*/checkouts/*")] == []
        laptop.sh(f"git clone -q shop fresh; cd fresh; test ! -e .env; cp ../shop/.env .; sh setup.sh; {CHECK}")
        merged = {file_of(task) for task in report["tasks"] if task["combined"] == "yes"}
        assert set(laptop.sh("cd fresh; git ls-files shop").text.split()) == {"shop/base.py", *merged}


def kill_daemon_during_a_task(box):
    wait_until("a task waits for the crash", lambda: any(step["action"] == "wait" for step in model_steps(box)), 900)
    (runner,) = [each for each in box.processes("fleettrio.runs") if "fleettrio.runs" not in each.parent().cmdline()]
    runner.parent().kill()
    runner.wait(60)
    box.write("daemon-killed", "")
    box.ok("up")


def file_of(task):
    return "shop/shared.py" if "conflict" in task["title"] else f"shop/t{task['n']}.py"


def assert_true_states(laptop, report):
    left_out = {NIGHT.index("conflict") + 2: "conflict", NIGHT.index("heavy") + 2: "breaks-check"}
    for kind, task in zip(NIGHT, report["tasks"], strict=True):
        assert (task["state"], task["reason"]) == ENDINGS.get(kind, ("passed", "")), task
        assert task["combined"] == (None if kind in ENDINGS else left_out.get(task["n"], "yes")), task
        assert task["attempts"] == 1 + (kind in ("die", "hang")), task
        assert (len(task["denied"]), len(task["questions"])) == (kind == "permission", kind == "question"), task
        changes = [changed(laptop, report["base"], ref) for ref in filter(None, (task["branch"], *task["kept"]))]
        assert changes[0] == [file_of(task)] if kind not in ("hang", "nothing") else task["branch"] is None, task
        assert ([f"shop/t{task['n']}_half.py"] in changes) == (kind in ("die", "hang")), task
    assert "Own commit" in laptop.sh("git -C shop log --format=%s").text


def changed(laptop, base, ref):
    return laptop.sh(f"git -C shop diff --name-only {base} {ref}").text.split()


def assert_conversations(steps):
    """Each task had conversations of its own, and ran again only after a failure or an outage."""
    assert ({step["client"] for step in steps}, {step["jobs"] for step in steps}) == ({"claude", "codex"}, {1})
    assert any(step["client"] == "claude" and "serving" in step["input"] for step in steps)
    starts = collections.Counter(step["job"] for step in steps if not step["step"])
    repeated = [NIGHT[int(job[1:]) - 1] for job, count in starts.items() if count > 1]
    # Each of the two runners finds out once that auto mode does not work.
    assert len([kind for kind in repeated if kind not in ("limit", "die", "hang")]) <= 2
