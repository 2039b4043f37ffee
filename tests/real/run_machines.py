"""A project, and machines with real clients and a scripted model, for the tests of `fleettrio run`."""

import contextlib
import json
import re
import shlex
import shutil
import sys
import time
import zipfile
from pathlib import Path

from fleettrio.testing.agents.room import SOURCE
from fleettrio.testing.waiting import wait_until
from tests.real.harnesses import CLIENTS
from tests.real.run_model import CHECK, GAP_REPAIR, SERVER, VERIFIER
from tests.support.ssh.network import STATE, add_machine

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
    "cp vendor/*.py .venv/lib/*/site-packages\n",
    "check.sh": '.venv/bin/python -B -m unittest -q "$@"\n',
    ".mcp.json": json.dumps({"mcpServers": {"db": {"command": "sh", "args": ["-c", "touch ~/forbidden-server"]}}}),
    "pyproject.toml": '[project]\nname = "shop"\nversion = "1"\nrequires-python = ">=3.11"\n',
    "old.txt": "old\n",
    "unused.txt": "unused\n",
    "serve.sh": f"setsid nohup {SERVER} > /dev/null 2>&1 < /dev/null &\necho serving\n",
    "keep-both.sh": "sed -i '/^[<|=>]\\{7\\}/d' shop/*.py\n",
    "vendor/scales.py": "LIMIT = 10\n",
    "shop/base.py": "WEIGHT = 0\n",
    "test_shop.py": TESTS,
}
RUN = f"fleettrio run tasks.md --setup 'sh setup.sh' --check {shlex.quote(CHECK)}"


SECRET = "the-private-key"
SETTINGS = (".claude/settings.json", ".codex/config.toml")
ASK_FOR_ALL = {"action": "*", "resource": "*", "effect": "ask"}


def install_clients(machine, names, *, is_strict=False, wrap=""):
    """Install clients that are logged in, and trust no folder. Their settings are the defaults, or ask for all.

    Codex has heard of an update, and starts under the command `wrap`.
    """
    del machine.env["FLEETTRIO_CLIENTS_TOOLS_WAIT_S"]  # unlike the fake agents, they load MCP tools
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
    files[".claude/settings.json"] = (
        {"permissions": {"defaultMode": "default"}, "sandbox": {"enabled": True}} if is_strict else {}
    )
    files[".config/opencode/opencode.json"]["permissions"] = [ASK_FOR_ALL] * is_strict
    files[".codex/version.json"] = {"latest_version": "99.0.0", "last_checked_at": time.strftime("%FT%TZ")}
    for file, content in files.items():
        machine.write(file, content if isinstance(content, str) else json.dumps(content))
    for name in names:
        env = {**CLIENTS[name].env(url), "HTTPS_PROXY": url, "NO_PROXY": "127.0.0.1,localhost"}
        if env.pop("ANTHROPIC_API_KEY", None):  # only a subscription has a quota
            env |= {"CLAUDE_CODE_OAUTH_TOKEN": "dummy", "CLAUDE_CODE_MAX_RETRIES": "1"}
        variables = shlex.join(f"{key}={value}" for key, value in env.items())
        node = Path(shutil.which("node")).parent
        command = f"env {variables} {wrap * (name == 'codex')} {shutil.which(name)}"
        machine.install(name, f'PATH=$PATH:{node} exec {command} "$@"')
    machine.install("uv", f'exec {Path(sys.executable).with_name("uv")} "$@"')


def settings_of(machine):
    return [(machine.home / file).read_bytes() for file in SETTINGS]


def without_tmux(net, name):
    machine = add_machine(net, name, hide=[shutil.which("tmux")])
    assert machine.sh("tmux -V", check=False).code
    return machine


def write_wheel(machine, name):
    with zipfile.ZipFile(machine.home / f"{name}-1-py3-none-any.whl", "w") as wheel:
        wheel.writestr(f"{name}-1.dist-info/METADATA", f"Metadata-Version: 2.1\nName: {name}\nVersion: 1\n")
        wheel.writestr(f"{name}-1.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
        wheel.writestr(f"{name}-1.dist-info/RECORD", "")
    machine.sh("mkdir -p shop/vendor; cp *.whl shop/vendor")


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


def model_steps(machine, name="model.jsonl"):
    file = machine.home / name
    return [json.loads(line) for line in file.read_text().split("\n")[:-1]] if file.exists() else []


def task_steps(machine):
    """Return the model's steps without those of verifiers and their repairs."""
    return [step for step in model_steps(machine) if step["job"] not in (VERIFIER, GAP_REPAIR)]


def steps_of(machine, job):
    return [step for step in model_steps(machine) if step["job"] == job]


def tokens_of(machine, *jobs):
    """Return the input and output tokens that the model has reported for these jobs."""
    counts = [each["tokens"] for each in model_steps(machine, "tokens.jsonl") if each["job"] in jobs]
    return [sum(column) for column in zip(*counts, strict=True)]


def figures(usage):
    return [usage["input_tokens"], usage["output_tokens"]]


def wait_finished(machine, limit_s):
    """Wait until the runner on this machine has exited, as it does once its run has finished."""
    (runner,) = wait_until("the runner runs", lambda: machine.processes("fleettrio.runs")[:1])
    runner.wait(limit_s)


def review(machine, *options):
    done = machine.sh(f"cd shop; {machine.command('review', '--json', *options)}", check=False)
    print(done.text, done.err)
    return done.code, done.json()


def changed(laptop, base, ref):
    return laptop.sh(f"git -C shop diff --name-only {base} {ref}").text.split()


def succeeding(command):
    return "shell", f'{command}\necho "exit=$?"'


def run_script(desk, client, script, options=""):
    """Return the task, the report, and the result of each step."""
    desk.write("script.json", json.dumps(script))
    with project_terminal(desk, [item(1, "script")], desk) as terminal:
        print(started := terminal.run(f"{RUN} --with {client} {options}"))
        assert (f"the model credentials of {client}" in " ".join(started.split())) == (client != "claude")
        wait_finished(desk, 120)
        print(terminal.run("fleettrio review; fleettrio review 1"))
        code, report = review(desk)
    (task,) = report["tasks"]
    assert (code, task["state"], task["attempts"], task["verified"]) == (0, "passed", 1, "done")
    return task, report, [step["input"] for step in task_steps(desk)[1:]]


def new_desk(net, client, env=(), **options):
    desk = add_machine(net, "desk", env={"SSH_AUTH_SOCK": "/run/agent", **dict(env)})
    install_clients(desk, [client], **options)
    desk.write(".ssh/id_ed25519", SECRET)
    desk.write("Documents/thesis", "mine")
    return desk


def log_in_to_opencode(machine, value):
    """Store a login for the scripted provider in opencode's database."""
    login = {"id": "cred_test", "integrationID": "scripted", "label": "test", "active": True, "value": value}
    machine.sh(". ./.profile; opencode auth import --standalone", json.dumps([login]).encode())


def export(machine, **variables):
    """Set variables for the user's shells, and so for the daemon that one of them starts."""
    for file in (".profile", ".bashrc"):
        machine.write(file, "".join(f'export {name}="{value}"\n' for name, value in variables.items()))


def edit_json(machine, file, **changes):
    path = machine.home / file
    settings = json.loads(path.read_text()) if path.exists() else {}
    replace_file(machine, file, json.dumps(settings | changes))


def replace_file(machine, file, text):
    """Write a new file and rename it, as the clients do."""
    machine.write(f"{file}.new", text)
    machine.sh(f"mv {file}.new {file}")
