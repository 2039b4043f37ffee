"""Run the guides to steering, spawning, the dashboard and notifications as printed."""

import json
import re
import shlex
import signal
import sys
from pathlib import Path

import pytest

from fleettrio.testing.agents.headless import VERSIONS
from fleettrio.testing.agents.room import SOURCE
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.waiting import wait_until
from tests.e2e import tutorial
from tests.e2e.network import IS_ROOT, UID, Node, login_variables, network
from tests.e2e.tutorial import Machine, install_fake_harness, run_page
from tests.support.e2e.attention import manage
from tests.support.e2e.calls import attach, send, take, wait_state
from tests.support.e2e.hooked_agent import HookedAgent
from tests.support.processes import signal_each
from tests.support.ssh.network import allow_login, start_sshd

ROOT = Path(__file__).resolve().parents[3]
STEERING, TEAM, NEEDS_YOU = PAGES = [
    (ROOT / f"docs/how-to/{name}.md").read_text("utf-8") for name in ("steering", "team", "notifications")
]
_, SPAWN = TEAM.split("## Define a profile")
NOTIFICATIONS, DASHBOARD = NEEDS_YOU.split("## Use the dashboard")
REPOSITORY = """git init -qb main {0}; cd {0}; touch ages.py; git add .
git -c user.name=Ann -c user.email=ann@example.org commit -qm first"""


@pytest.fixture(autouse=True)
def _more_volatile_values(monkeypatch):
    more = (
        (r"--turn \S+|\bturn \w+-\d+", "TURN"),
        (r"\b\d\d:\d\d:\d\d\b", "TIME"),
        (r"#token=\S*", "TOKEN"),
        ("\a", ""),
    )
    monkeypatch.setattr(tutorial, "VOLATILE_PATTERNS", (*more, *tutorial.VOLATILE_PATTERNS))


@pytest.fixture
def net():
    with network("desk", "laptop") as net:
        yield net


@pytest.fixture
def desk(net):
    return boot(net, "desk")


def boot(net, name):
    net.boot(node := Node(name, net.folder, login_variables(net.folder / name)))
    return node


def sample(page, language):
    (text,) = re.findall(rf"(?ms)^```{language}\n(.*?)^```$", page)
    return text


def configure(machine, page):
    with machine.new_terminal() as terminal:
        terminal.run(f'cat >> "$(fleettrio config path config)" << "END"\n{sample(page, "toml")}END')


def report(machine, command):
    with machine.new_terminal() as terminal:
        return json.loads(terminal.run(f"fleettrio {command} --json"))


@pytest.mark.release
def test_agents_are_steered_as_the_guide_shows(desk):
    desk.sh(REPOSITORY.format("shop") + "; mkdir -p ~/.config/fleettrio")
    desk.env["START"] = "shop"
    client = f"PYTHONPATH={SOURCE} exec {sys.executable} -P {Path(__file__).with_name('steered.py')}"
    for name in ("claude", "codex"):
        version = f'[ "$1" = --version ] && exec echo {VERSIONS[name]}'
        desk.install(name, f'{version}\n{client} {name} --log ~/{name}.log "$@"')

    def sent():
        return {each["preview"].split()[0]: each for each in report(desk, "inbox --sent")["messages"]}

    def events(name):
        return [json.loads(line)["event"] for line in (desk.home / f"{name}.log").read_text("utf-8").splitlines()]

    def prepare(block):
        if block.script.startswith("fleettrio restart"):
            configure(desk, STEERING)

    first, answer, rest = STEERING.partition("<!-- run: desk -->\n```sh\nfleettrio answer")
    question = re.search(r"fleettrio answer (\w+)", run_page(first, {"desk": desk}, prepare=prepare)[-1])[1]
    run_page(answer + rest.replace("3000bd0f", question), {"desk": desk})

    assert (events("claude").count("interrupted"), events("claude").count("allowed")) == (1, 2)
    assert "denied" in events("codex")
    assert sent()["Rewrite"]["state"] == "recalled"
    with desk.new_terminal() as terminal:
        terminal.run("fleettrio send coder 'Clean the build folder.'; fleettrio wait --agent coder --until blocked")
        terminal.run(shlex.join([sys.executable, "-c", sample(STEERING, "python")]))
    wait_until("the request is denied", lambda: "denied" in events("claude"))


@pytest.mark.release
def test_agents_are_spawned_and_sandboxed_as_the_guide_shows(desk):
    desk.as_root(f"mount -t tmpfs -o mode=777{f',uid={UID}' * IS_ROOT} none /srv")
    for folder in ("~/src/app", "/srv/app"):
        desk.sh(REPOSITORY.format(folder))
    desk.write("examples/profiles/sandboxed.toml", (ROOT / "examples/profiles/sandboxed.toml").read_text("utf-8"))
    key = desk.home / ".local/state/fleettrio/keys/host.json"
    desk.write("model.py", f"import os; print(os.path.exists({str(key)!r}) or 'That file does not exist.')")
    for name in ("claude", "codex"):
        install_fake_harness(desk, name, SOURCE, Path("/srv/model.py"))
    desk.sh("mv model.py /srv; sed 's/--log [^ ]*//' bin/codex > /srv/codex; chmod +x /srv/codex; rm bin/codex")
    desk.env["PATH"] = f"/srv:{desk.env['PATH']}"  # the sandbox hides the home folder
    with desk.new_terminal() as terminal:
        terminal.run("mkdir -p ~/.config/fleettrio; fleettrio up --keep-env")
    desk.install("make", 'echo "$@" > ~/made')
    configure(desk, SPAWN)

    run_page(SPAWN, {"desk": desk})

    assert key.exists()
    assert (desk.home / "made").read_text() == "deps\n"
    assert [path.name[:-9] for path in key.parent.with_name("worktrees").iterdir()] == ["caged"]


@pytest.mark.release
def test_the_dashboard_starts_in_each_way_that_the_guide_shows(net, desk):
    laptop = boot(net, "laptop")
    desk.sh("mkdir -p .local/bin; cp bin/fleettrio .local/bin")  # neither folder is on sshd's PATH
    start_sshd(desk, "SetEnv " + " ".join(f"{name}={desk.env[name]}" for name in ("PYTHONPATH", "XDG_RUNTIME_DIR")))
    allow_login(laptop, desk)
    desk.sh("fleettrio up")
    local, remote, background = tutorial.parse_blocks(DASHBOARD)
    fetch = "import urllib.request as r; print(r.build_opener(r.ProxyHandler({})).open('http://127.0.0.1:8760').status)"

    def check(machine, printed):
        assert tutorial.output_matches(local.prints, re.search(r"http://\S+", printed)[0])
        assert machine.sh(shlex.join([sys.executable, "-c", fetch])).text.strip() == "200"
        signal_each(desk.processes(" dashboard"), signal.SIGTERM)
        wait_until("the dashboard has ended", lambda: not desk.processes(" dashboard"))

    for machine, block in ((desk, local), (laptop, remote)):
        with machine.new_terminal() as terminal:
            check(machine, terminal.run(block.script, block.leave))
    with desk.popen(background.script) as process:
        check(desk, process.stdout.readline().decode())


@pytest.mark.release
def test_the_list_and_the_report_are_as_the_guide_shows(broker, room, tmp_path):
    with Fleet(broker, "laptop", "box", env=room.env) as fleet:
        laptop, box = fleet["laptop"], fleet["box"]
        manage(fleet, "laptop", "box")
        take(box, None)  # the notice of the new grant
        coder = HookedAgent.start(room, box, "coder", "--hold")
        box.attach_filter("tester", "echo", "All 214 tests pass.")
        box.ok(
            "attach",
            "--name",
            "builder",
            "--command",
            "sh -c 'cat > /dev/null; echo make: no rule for docs >&2; exit 2'",
        )
        wait_until(
            "they are listed", lambda: all(laptop.agent(f"{name}@box") for name in ("coder", "tester", "builder"))
        )
        laptop.ok("send", "tester@box", "Run the tests", "--wait")
        failed = send(laptop, "builder@box", "Build the manual", wants_reply=True).msg_id
        wait_state(laptop, failed, "ended")
        send(laptop, "coder@box", "Clean the build folder", wants_reply=True)
        coder.wait_turns(1)
        coder.open_dialog()
        coder.wait_status("blocked")
        wait_until("the laptop knows", lambda: laptop.agent("coder@box").status == "blocked")
        send(box, "human", "Should the old API stay?", token=attach(box, "lead"))

        shell = Machine("laptop", tmp_path, laptop.env | {"FLEETTRIO_TOKEN": laptop.operator_token})
        shell.prefix = ["env"]
        shell.install("notify-send", 'echo "$@" >> ~/notified')
        configure(shell, NOTIFICATIONS)
        try:
            run_page(NOTIFICATIONS.replace("dismiss 9fe3ef6a", f"dismiss {failed[-8:]}"), {"laptop": shell})
        finally:
            laptop.ok("down")  # the page has replaced the fleet's daemon
        assert "laptop" in (shell.home / "notified").read_text()


@pytest.mark.parametrize("page", PAGES, ids=range(len(PAGES)))
def test_every_block_is_run(page):
    assert not re.findall(r"(?<!-->\n)```(?:sh|console)\n", page)
