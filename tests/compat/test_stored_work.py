"""The open tasks, attempts, project, kept worktree, erasures and ssh link that a release stored still work."""

import shlex
import signal
import types

import pytest

from fleettrio import __version__
from fleettrio._util.versions import predates
from fleettrio.errors import FAILED
from fleettrio.testing.waiting import wait_until
from tests.compat.releases import since, version_of
from tests.support.e2e.teams import PROFILE
from tests.support.processes import signal_each
from tests.support.ssh.agents import daemon_pid, sees
from tests.support.ssh.network import STATE, add_machine, allow_login, network

PROGRAM = ".fleettrio/bin/fleettrio"
NEW_PROJECT = """git init -q shop; cd shop; git config user.name Ada; git config user.email ada@example.org
echo first > base.txt; git add .; git commit -qm base"""
WORK = "echo committed > a.txt; git add a.txt; git commit -qm work; echo draft > b.txt"
SECRET = "hunter2"

pytestmark = since("0.4", all_in_ci=False)  # each takes a minute to set up; test_release.py opens them all in CI


def kill(machine, command):
    processes = machine.processes(command)
    assert processes
    signal_each(processes, signal.SIGKILL)
    wait_until(f"`{command}` has ended", lambda: set(processes).isdisjoint(machine.processes(command)))


def kill_daemon(machine):
    """A forked daemon has the command line of its server, so only its pid identifies it."""
    pid = daemon_pid(machine)
    machine.sh(f"kill -9 {pid}")
    wait_until("the daemon has ended", lambda: machine.sh(f"kill -0 {pid}", check=False).code)


def replace_far_end(home, installation):
    """Have the link reopen with another program on box, and wait until it carries messages."""
    home.box.use_packages(installation, forks=True)
    kill(home.box, "remote tunnel")
    home.laptop.wait_ping("box")


def in_project(machine, *words):
    return machine.sh(f"cd shop; {machine.command(*words, '--json')}").json()


def send(home, *words):
    return home.laptop.json("send", *words)["messages"][0]["msg_id"]


def answers(home, task):
    return [reply["text"] for reply in home.laptop.json("wait", task, "--timeout", "90s")["replies"]]


def attempts(home):
    return home.laptop.json("show", home.repeated)["attempts"]


def erasure(home, msg_id):
    return [host["state"] for host in home.laptop.json("show", msg_id)["messages"][0]["erased"]]


class Agent:
    """A pull client on box."""

    def __init__(self, home, name, *options):
        self._box = home.box
        self._token = home.box.json("attach", "--name", name, *options)["token"]
        sees(home.laptop, f"{name}@box")

    def run(self, *words):
        return self._box.sh(shlex.join([PROGRAM, *words, "--json"]), FLEETTRIO_TOKEN=self._token).json()

    def take(self):
        return [message["msg_id"] for message in self.run("inbox", "--take", "--wait", "90")["messages"]]


def store_project(home):
    home.laptop.sh(NEW_PROJECT)
    in_project(home.laptop, "spawn", "shell@box", "--from-here")
    sees(home.laptop, "shell@box")
    send(home, "shell@box", WORK, "--wait")
    home.laptop.ok("stop", "shell@box", "--keep")
    home.for_kept = send(home, "shell@box", "cat base.txt a.txt b.txt")


def store_attempts(home):
    first = Agent(home, "first", "--role", "builder")
    home.repeated = send(home, "role:builder", "build", "--any", "--attempts", "3")
    assert first.take() == [home.repeated]
    home.second = Agent(home, "second", "--role", "builder")
    first.run("reply", home.repeated, "--failed", "no disk")
    assert home.second.take() == [home.repeated]
    home.failure = attempts(home)[0]


def store_tasks(home):
    def acknowledged(*words):
        task = send(home, "worker@box", *words)
        assert home.worker.take() == [task]
        return task

    home.worker = Agent(home, "worker")
    home.reader = Agent(home, "reader")
    home.begun = acknowledged("begun", "--key", "once")
    home.erased = acknowledged(f"first {SECRET}")
    home.half_erased = acknowledged(f"second {SECRET}")
    home.queued = send(home, "worker@box", "queued")
    home.laptop.cli("erase", home.erased)
    wait_until("box confirms", lambda: erasure(home, home.erased) == ["erased", "erased"])


@pytest.fixture(scope="module")
def home(released, current):
    """Two homes that the release linked and filled before its daemons crashed. Each test uses other parts of them."""
    with network("laptop", "box") as net:
        laptop = add_machine(net, "laptop")
        box = add_machine(net, "box")
        home = types.SimpleNamespace(laptop=laptop, box=box)
        for machine in (laptop, box):
            machine.use_packages(released, forks=True)
        box.write(".config/fleettrio/fleettrio.toml", PROFILE)
        allow_login(laptop, box)
        laptop.ok("connect", "box")
        store_project(home)
        store_attempts(home)
        store_tasks(home)
        replace_far_end(home, current)
        assert [machine.json("status")["version"] for machine in (laptop, box)] == [version_of(released)] * 2

        kill_daemon(box)
        laptop.cli("erase", home.half_erased)
        assert erasure(home, home.half_erased) == ["erased", "pending"]
        home.in_transit = send(home, "reader@box", "in transit")
        kill_daemon(laptop)

        laptop.use_packages(current, forks=True)
        for machine in (laptop, box):
            machine.ok("up", "--wait-ready")
            assert machine.json("status")["version"] == __version__
        laptop.wait_ping("box")
        yield home


def test_link_reopens_and_delivers_what_was_in_transit(home):
    assert home.laptop.link("box") == {"host": "box", "ssh": "box", "state": "up", "detail": ""}
    assert home.reader.take() == [home.in_transit]


def test_open_tasks_are_delivered_once_and_answered(home):
    assert send(home, "worker@box", "begun", "--key", "once") == home.begun
    assert home.worker.take() == [home.queued]
    for task in (home.begun, home.queued):
        home.worker.run("reply", task, f"result of {task}")
        assert answers(home, task) == [f"result of {task}"]


def test_attempts_are_kept_and_count_towards_the_limit(home):
    third = Agent(home, "third", "--role", "builder")
    home.second.run("reply", home.repeated, "--failed", "no memory")
    assert third.take() == [home.repeated]
    third.run("reply", home.repeated, "--failed", "no time")
    assert home.laptop.cli("wait", home.repeated, "--timeout", "90s").code == FAILED
    made = attempts(home)
    assert made[0].items() >= home.failure.items()
    assert [(each["member"], each["reason"]) for each in made] == [
        (f"{name}@box", "worker-failed") for name in ("first", "second", "third")
    ]


def test_kept_worktree_is_fetched_relaunched_and_removed_and_its_project_is_reused(home):
    (fetched,) = in_project(home.laptop, "fetch", "shell@box")["agents"]
    assert (fetched["commits"], fetched["has_uncommitted"]) == (1, True)
    assert home.laptop.sh(f"git -C shop show {fetched['branch']}:{{a,b}}.txt").text.split() == ["committed", "draft"]
    home.laptop.ok("relaunch", "shell@box")
    assert answers(home, home.for_kept)[0].split() == ["first", "committed", "draft", "done"]

    state = home.box.home / STATE
    (project,) = state.glob("projects/*/")
    (kept,) = state.glob("worktrees/*/")
    (later,) = in_project(home.laptop, "spawn", "shell@box", "--from-here", "--name", "later")["agents"]
    assert later["outcome"] == "ready"
    in_project(home.laptop, "stop", "shell@box")
    assert (list(state.glob("projects/*/")), kept.exists()) == ([project], False)


def test_erasure_is_kept_and_a_pending_one_is_completed(home, released):
    is_migrated = predates(version_of(released), "0.7")
    copies = ["store.db.v9"] if is_migrated else []  # box made it before it heard of the erasure
    assert erasure(home, home.erased) == ["erased", "erased"]
    wait_until("box confirms", lambda: erasure(home, home.half_erased) == ["erased", "erased"])
    for machine in (home.laptop, home.box):
        assert [machine.cli("show", each, "--body").code for each in (home.erased, home.half_erased)] == [FAILED] * 2
        files = {file.name: file.read_bytes() for file in (machine.home / STATE).glob("store.db*")}
        assert b"begun" in b"".join(files.values())
        with_text = [name for name, stored in files.items() if SECRET.encode() in stored]
        assert with_text == (copies if machine is home.box else [])
    hosts = home.laptop.json("show", home.half_erased)["messages"][0]["erased"]
    assert [path.rpartition("/")[2] for host in hosts if host["host"] == "box" for path in host["kept"]] == copies


def test_link_works_with_a_released_far_end(home, released, current):
    try:
        replace_far_end(home, released)
        assert home.laptop.link("box")["state"] == "up"
    finally:
        home.box.use_packages(current, forks=True)
