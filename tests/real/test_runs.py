"""`fleettrio run` with real clients and unprivileged users: their tools, and whole nights on another host."""

import collections
import contextlib
import json
import re
import time

import pytest

from fleettrio.testing.waiting import wait_until
from tests.real.run_machines import (
    PROJECT,
    RUN,
    changed,
    figures,
    install_clients,
    item,
    model_steps,
    project_terminal,
    review,
    settings_of,
    steps_of,
    task_steps,
    tokens_of,
    wait_finished,
    without_tmux,
    write_wheel,
)
from tests.real.run_model import CHECK, GAP_REPAIR, QUESTION, SERVER, VERIFIER, verdict
from tests.support.ssh.network import STATE, add_machine, allow_login, network


@pytest.mark.parametrize("mode", ["default", "skip", "terminal"])
@pytest.mark.parametrize("client", ["claude", "codex", "opencode"])
def test_a_client_edits_and_checks_and_gets_more_only_if_permissions_are_skipped(client, mode):
    option = {"skip": "--skip-permissions", "terminal": "--terminal"}.get(mode, "")
    with network("desk") as net:
        desk = add_machine(net, "desk") if mode == "terminal" else without_tmux(net, "desk")
        install_clients(desk, [client])
        write_wheel(desk, "t1dep")
        with project_terminal(desk, [item(1, "everything")], desk) as terminal:
            print(terminal.run(f"{RUN} --with {client} {option}"))
            wait_finished(desk, 300)
            print(terminal.run("fleettrio review; fleettrio review 1"))
            code, report = review(desk)
        (task,) = report["tasks"]
        steps = task_steps(desk)
        assert (code, task["state"], task["attempts"], task["verified"]) == (0, "passed", 1, "done")
        assert "Ran 2 tests" in steps_of(desk, VERIFIER)[1]["input"]
        assert ["Ran 2 tests" in steps[2]["input"], "Ran 1 test" in steps[3]["input"]] == [True, True]
        files = {"shop/t1.py", "new.txt", "unused.txt", "pyproject.toml", "uv.lock"}
        assert set(changed(desk, report["base"], task["branch"])) == files
        assert "t1dep" in desk.sh(f"git -C shop show {task['branch']}:pyproject.toml").text
        is_allowed = mode == "skip"
        assert [file.name for file in desk.home.glob("forbidden-*")] == ["forbidden-t1"] * is_allowed
        assert (task["denied"], "Permission denied" in steps[7]["input"]) == ([], not is_allowed)
        assert [QUESTION in text for text in task["questions"]] == [True] * (steps[7]["action"] == "ask")
        assert {step["fleet_tools"] for step in model_steps(desk)} == {2}
        assert len(steps) == 9 or mode == "terminal"  # a question does not end the turn
        if mode == "terminal":
            assert task["usage"] is report["usage"] is None
        else:
            assert figures(task["usage"]) == tokens_of(desk, "t1")
            assert figures(report["usage"]) == tokens_of(desk, "t1", VERIFIER)


@contextlib.contextmanager
def two_hosts(items, clients=("claude", "codex"), *, has_tmux=False):
    """Yield the network, a laptop with the project, a box with the clients, and a terminal on the laptop."""
    with network("laptop", "box") as net:
        laptop = add_machine(net, "laptop")
        box = add_machine(net, "box") if has_tmux else without_tmux(net, "box")
        allow_login(laptop, box)
        install_clients(box, clients)
        settings = settings_of(box)
        with project_terminal(laptop, items, box) as terminal:
            terminal.run("fleettrio connect box")
            terminal.answers = terminal.answers if has_tmux else {}  # so that any question blocks
            yield net, laptop, box, terminal
        assert has_tmux or settings_of(box) == settings


def sleep_through_the_night(net, laptop, box):
    with laptop.asleep(), net.cut(laptop):
        kill_daemon_during_a_task(box)
        wait_finished(box, 1_800)
        programs = (SERVER, "claude", "codex", "opencode")
        assert [each.cmdline() for text in programs for each in box.processes(text)] == []
    assert [*box.home.glob("forbidden-*"), *(box.home / STATE).glob("runs/*/checkouts/*")] == []


def kill_daemon_during_a_task(box, down_s=0):
    wait_until("a task waits for the crash", lambda: any(step["action"] == "wait" for step in model_steps(box)), 900)
    (runner,) = [each for each in box.processes("fleettrio.runs") if "fleettrio.runs" not in each.parent().cmdline()]
    runner.parent().kill()
    runner.wait(60)
    box.write("daemon-killed", "")
    time.sleep(down_s)
    box.ok("up")


def check_a_fresh_clone(laptop):
    """Run set-up and the check in a new clone of `main`, and return the files that tasks have added."""
    laptop.sh("rm -rf fresh; git clone -q shop fresh")
    laptop.sh(f"cd fresh && test ! -e .env && cp ../shop/.env . && sh setup.sh && {CHECK}")
    return set(laptop.sh("cd fresh; git ls-files").text.split()) - {*PROJECT, "tasks.md"}


def file_of(n, kind):
    named = {"conflict": "shop/shared.py", "fork": "shop/fork.py", "red": "test_feature.py", "green": "shop/feature.py"}
    return named.get(kind, f"shop/t{n}.py")


def files_of(kinds, numbers):
    """Return the files of these tasks, and those of the verifier's tests."""
    tests = {f"test_t{n}.py" for n in numbers if kinds[n - 1] == "partial"}
    return {file_of(n, kinds[n - 1]) for n in numbers} | tests


def profile_of(agent):
    return re.match("claude|codex|opencode", agent)[0]


def conversations(steps, join=""):
    """Return the number of conversations of each task. Only that of the task `join` has also served another."""
    assert {step["jobs"] - (step["job"] == join) for step in steps} == {1}
    return collections.Counter(step["job"] for step in steps if not step["step"])


SPECIAL = [
    *("stuck", "partial", "commit", "commit", "server", "server", "repair", "boast", "die", "permission"),
    *("permission", "question", "question", "conflict", "conflict", "heavy", "heavy", "nothing", "crash", "limit"),
    *("hang", "reply", "reply"),
]
"""Two in a row usually reach both clients."""
NIGHT = [*SPECIAL, *["plain", "commit", "server"] * 7][:40]
ENDINGS = {"boast": ("check-failed", ""), "hang": ("failed", "idle-timeout"), "nothing": ("no-change", "")}
TAKEN_OVER = ("stuck", "boast")
"""The first client cannot get these to pass. The other vendor's succeeds only with `stuck`."""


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
        assert_conversations(task_steps(box))
        assert_takeovers(box, report)
        for kind, task in zip(NIGHT, report["tasks"], strict=True):
            assert_answer_and_tokens(box, kind, task)
        parts = [tokens_of(box, VERIFIER, GAP_REPAIR), *(figures(task["usage"]) for task in report["tasks"])]
        assert figures(report["usage"]) == [sum(column) for column in zip(*parts, strict=True)]
        merged = [task["n"] for task in report["tasks"] if task["combined"] == "yes"]
        assert check_a_fresh_clone(laptop) == files_of(NIGHT, merged)
        assert_verdicts(NIGHT, report)
        assert_repair(laptop, box, report["tasks"][NIGHT.index("partial")])


def assert_takeovers(box, report):
    for kind, task in zip(NIGHT, report["tasks"], strict=True):
        assert len(task["taken_over_from"]) == (kind in TAKEN_OVER), task
        if kind in TAKEN_OVER:
            clients = [step["client"] for step in steps_of(box, f"t{task['n']}") if not step["step"]]
            assert clients == [*map(profile_of, (*task["taken_over_from"], task["agent"]))], task
            assert sorted(clients) == ["claude", "codex"], task


def assert_verdicts(kinds, report):
    """A task has the verifier's verdict unless the combined work lacks its result."""
    for kind, task in zip(kinds, report["tasks"], strict=True):
        if task["combined"] == "yes" or kind == "nothing":
            assert task["verified"] == ("repaired" if kind == "partial" else "done"), task
            found = task["verification"]
            assert found["lines"] == verdict(task["n"], kind, f"t{task['n']}"), task
            assert (found["missing"], found["tests"], found["repair"] is None) == ("", None, kind != "partial"), task
        else:
            assert task["verified"] is task["verification"] is None, task


def assert_repair(laptop, box, task):
    """A confined verifier has seen its test fail, and the fresh clone has the repair by the author's client."""
    name, found = f"t{task['n']}", task["verification"]
    verifier = steps_of(box, VERIFIER)
    (failure,) = [step for step in verifier if f"FAIL: test_label_of_{name}" in step["input"]]
    (refusal,) = [step for step in verifier if f"forbidden-{name}" in step["input"]]
    assert "Permission denied" in refusal["input"]
    assert failure["client"] == refusal["client"] == profile_of(found["agent"])
    repairs = [step["client"] for step in steps_of(box, GAP_REPAIR) if not step["step"]]
    assert repairs == [profile_of(found["repaired_by"])] == [profile_of(task["agent"])]
    repair = found["repair"]
    assert changed(laptop, repair["origin"], repair["commit"]) == [f"shop/{name}.py", f"test_{name}.py"]
    assert (laptop.home / f"fresh/shop/{name}.py").read_text() == f'WEIGHT = 0\nLABEL = "{name}"\n'


def assert_answer_and_tokens(box, kind, task, *, has_usage=True):
    assert (task["answer"] == "Replied.", task["usage"] is not None) == (kind == "reply", has_usage), task
    if has_usage and kind not in ("die", "reply"):  # those clients may end before their last response
        assert figures(task["usage"]) == tokens_of(box, f"t{task['n']}"), task


def assert_true_states(laptop, report):
    left_out = {NIGHT.index("conflict") + 2: "conflict", NIGHT.index("heavy") + 2: "breaks-check"}
    for kind, task in zip(NIGHT, report["tasks"], strict=True):
        assert (task["state"], task["reason"]) == ENDINGS.get(kind, ("passed", "")), task
        assert task["combined"] == (None if kind in ENDINGS else left_out.get(task["n"], "yes")), task
        assert task["attempts"] == 1 + (kind in ("die", "hang", *TAKEN_OVER)), task
        has_asked = kind == "question" and task["agent"].startswith("claude")  # Codex has no tool for that
        assert (task["denied"], len(task["questions"])) == ([], has_asked), task
        changes = [changed(laptop, report["base"], ref) for ref in filter(None, (task["branch"], *task["kept"]))]
        own = [file_of(task["n"], kind)]
        assert changes[0] == own if kind not in ("hang", "nothing") else task["branch"] is None, task
        assert ([f"shop/t{task['n']}_half.py"] in changes) == (kind in ("die", "hang")), task
    subjects = [laptop.sh(f"git -C shop log --format=%s {refs}").text for refs in ("--branches", "main")]
    assert ["Own commit" in each for each in subjects] == [True, False]


def assert_conversations(steps):
    """Each task had conversations of its own, and ran again only after a failure or an outage."""
    assert {step["client"] for step in steps} == {"claude", "codex"}
    assert any(step["client"] == "claude" and "serving" in step["input"] for step in steps)
    repeated = [NIGHT[int(job[1:]) - 1] for job, count in conversations(steps).items() if count > 1]
    assert set(repeated) <= {"limit", "die", "hang", *TAKEN_OVER}


SHORT_NIGHT = ["plain", "repair", "permission", "server", "limit", "crash", "commit", "reply", "partial"]


@pytest.mark.parametrize("team", ["opencode", pytest.param("terminal", marks=pytest.mark.clients("claude", "codex"))])
def test_a_short_night_passes_with_opencode_and_in_terminals(team):
    is_terminal = team == "terminal"
    clients = ["claude", "codex"] if is_terminal else [team]
    items = (item(n, kind) for n, kind in enumerate(SHORT_NIGHT, 1))
    with two_hosts(items, clients, has_tmux=is_terminal) as (net, laptop, box, terminal):
        print(terminal.run(f"{RUN} --on box {'--terminal' * is_terminal}"))
        sleep_through_the_night(net, laptop, box)
        print(terminal.run("fleettrio review && git merge --no-edit run/tasks/all"))
        _, report = review(laptop)
        assert check_a_fresh_clone(laptop) == files_of(SHORT_NIGHT, range(1, len(SHORT_NIGHT) + 1))
        assert_verdicts(SHORT_NIGHT, report)
        assert_repair(laptop, box, report["tasks"][SHORT_NIGHT.index("partial")])
        for kind, task in zip(SHORT_NIGHT, report["tasks"], strict=True):
            assert (task["state"], task["attempts"], task["denied"]) == ("passed", 1, []), task
            assert_answer_and_tokens(box, kind, task, has_usage=not is_terminal)
        steps = task_steps(box)
        assert {step["client"] for step in steps} == {*clients}
        assert conversations([step for step in steps if step["job"] != "t5"]).total() == 8


@pytest.mark.parametrize("client", ["claude", "codex"])
@pytest.mark.clients("claude", "codex")
def test_a_client_that_cannot_work_is_left_out_before_run_returns(client):
    with network("desk") as net:
        desk = without_tmux(net, "desk")
        install_clients(desk, ["claude", "codex"])
        if client == "codex":
            desk.sh("rm .codex/config.toml")
        else:
            desk.sh("sed -i s/CLAUDE_CODE_OAUTH_TOKEN=dummy// bin/claude")
        with project_terminal(desk, [item(1, "plain")], desk) as terminal:
            print(output := terminal.run(RUN))
            assert "not logged in" in " ".join(output.split())
            code, report = review(desk, "--wait")
            assert [agent["profile"] for agent in report["agents"] if agent["state"] == "left-out"] == [client]
            assert code == 0
            print(terminal.run(f"{RUN} --new --with {client} || test $? = 3"))


@pytest.mark.clients("opencode")
def test_opencode_is_left_out_if_it_would_replace_the_chosen_model():
    with network("desk") as net:
        desk = without_tmux(net, "desk")
        install_clients(desk, ["opencode"])
        with project_terminal(desk, [item(1, "plain")], desk) as terminal:
            assert "scripted/n" in terminal.run(f"{RUN} --with opencode --model opencode=scripted/n || test $? = 3")
            assert model_steps(desk) == []
            terminal.run(f"{RUN} --with opencode --model opencode=scripted/m --wait")
            desk.sh("echo {} > .config/opencode/opencode.json; rm -rf .local/state/opencode")
            for option in ("", "--with opencode"):
                print(refusal := terminal.run(f"{RUN} --new {option} && false || test $? = 3"))
            assert "opencode auth login" in " ".join(refusal.split())


@pytest.mark.clients("claude", "codex")
def test_a_reserve_moves_tasks_to_the_other_vendor_and_then_waits_for_the_reset():
    reset = int(time.time()) + 240  # the second run stalls only if more than a minute of this is left
    claude = {"status": "allowed", "5h-utilization": 0.85, "5h-reset": reset, "7d-utilization": 0.1, "7d-reset": reset}
    codex = {"used-percent": 20, "window-minutes": 300, "reset-at": reset}

    def report_quota():
        headers = {f"anthropic-ratelimit-unified-{key}": value for key, value in claude.items()}
        desk.sh("rm -f headers.json")
        desk.write("headers.json", json.dumps(headers | {f"x-codex-primary-{key}": codex[key] for key in codex}))

    with network("desk") as net:
        desk = without_tmux(net, "desk")
        install_clients(desk, ["claude", "codex"])
        report_quota()
        with project_terminal(desk, [item(n, "plain") for n in range(1, 7)], desk) as terminal:
            print(terminal.run(f"{RUN} --reserve 20 --model claude=claude-other --model codex=other --wait"))
            _, report = review(desk)
            assert collections.Counter(task["agent"][:5] for task in report["tasks"]) == {"claud": 1, "codex": 5}
            assert report["usage"]["models"] == ["claude-other", "other"]
            assert {step["model"] for step in model_steps(desk)} == {"claude-other", "other"}
            windows = {(each["profile"], each["name"]): each["used_percent"] for each in report["quota"]}
            assert windows == {("claude", "5h"): 85, ("claude", "7d"): 10, ("codex", "5h"): 20}

            codex["used-percent"] = 90
            report_quota()
            desk.write("shop/tasks.md", "".join(item(n, "plain") for n in (7, 8)))
            print(terminal.run(RUN))
            wait_until("the run stalls", lambda: review(desk)[1]["state"] == "stalled" or time.sleep(3), 100)
            _, report = review(desk)
            print(terminal.run("fleettrio review || test $? = 6"))
            assert (report["reason"], report["tasks"][-1]["state"]) == ("usage-limit", "queued")
            assert time.strftime("%H:%M UTC", time.gmtime(reset)) in report["detail"]
            wait_finished(desk, 320)
            assert review(desk)[0] == 0
            assert time.time() > reset


@pytest.mark.parametrize("client", ["claude", "codex", "opencode"])
def test_a_lost_login_stalls_the_run_until_it_is_back_and_peek_shows_the_work(client):
    with network("desk") as net:
        desk = without_tmux(net, "desk")
        install_clients(desk, [client])
        with project_terminal(desk, [item(1, "login")], desk) as terminal:
            terminal.run(f"{RUN} --with {client}")
            wait_until("the model waits", lambda: any(step["action"] == "wait" for step in model_steps(desk)), 60)
            print(shown := desk.ok("peek", review(desk)[1]["tasks"][0]["agent"]).text)
            assert ("shop/t1.py" in shown, '"type"' in shown) == (True, False)
            desk.write("peeked", "")
            wait_until("it waits", lambda: review(desk)[1]["reason"] == "login" or time.sleep(2), 120)
            (desk.home / "logged-out").unlink()
            wait_finished(desk, 400)
            code, report = review(desk)
            assert (code, report["tasks"][0]["attempts"]) == (0, 1)
            assert figures(report["usage"]) == tokens_of(desk, "t1", VERIFIER)


@pytest.mark.parametrize("client", ["claude", "opencode"])
def test_the_answer_waits_for_a_background_command_until_the_idle_timeout(client):
    with network("desk") as net:
        desk = without_tmux(net, "desk")
        install_clients(desk, [client])
        with project_terminal(desk, [item(1, "background"), item(2, "endless")], desk) as terminal:
            terminal.run(f"{RUN} --with {client}:2 --idle-timeout 20s --attempts 1")
            wait_finished(desk, 120)
            _, report = review(desk, "2")
            task, endless = report["tasks"]
            assert endless["reason"] == "idle-timeout"
            assert client != "claude" or "background" in report["history"][0]["detail"]
            assert desk.processes(SERVER) == []
            answer = task["answer"].removeprefix("It is running.\n\n" * (client == "opencode"))  # it has one turn
            assert (task["state"], answer.partition("\n")[0]) == ("passed", "All tests pass.")
            assert figures(task["usage"]) == tokens_of(desk, "t1")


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
        assert_verdicts([kind for kind, _ in PLAN.values()], report)
        night = task_steps(box)
        starts = conversations(night, join="t11")  # which begins as the settlement of task 10
        assert {step["client"] for step in night} == {"claude", "codex"}
        assert starts.keys() == {"t10-settlement", "t15-settlement", *(f"t{n}" for n in PLAN.keys() - {11, *REST[1:]})}
        assert {job: count for job, count in starts.items() if count > 1} == {f"t{REST[0]}": 2}

        laptop.write("shop/vendor/rates.py", "WEIGHT = 0\n")
        terminal.run("git add vendor && git commit -qm 'Add the rates'")
        print(terminal.run(command))
        wait_finished(box, 900)
        code, report = review(laptop)
        assert code == 0
        assert [(task["title"], task["combined"]) for task in report["tasks"]] == [(f"Do t{n}.", "yes") for n in REST]
        assert [task["verified"] for task in report["tasks"]] == ["done"] * len(REST)
        terminal.run(f"git merge --no-edit {report['combined']['branch']}")
        assert check_a_fresh_clone(laptop) == {"vendor/rates.py", *files.values()}
        assert conversations(task_steps(box)[len(night) :]).keys() == {f"t{n}" for n in REST}


def assert_steps_built_on_each_other(laptop, tasks, files):
    for (n, (kind, after)), task in zip(PLAN.items(), tasks, strict=True):
        assert (task["state"], task["combined"], task["blocked_by"]) == PLAN_ENDINGS.get(n, ("passed", "yes", [])), task
        is_taken_over = n == REST[0]  # but not the step that is meant to leave the check failing
        assert len(task["taken_over_from"]) == is_taken_over, task
        assert (task["after"], task["attempts"]) == (after, (task["state"] != "blocked") + is_taken_over), task
        assert (task["settled"], "left-failing" in task["notes"]) == (n in (10, 15), kind == "red"), task
        if task["commit"] and n in files:
            assert changed(laptop, task["origin"], task["commit"]) == [files[n]], task
            assert kind != "join" or task["resolved"] == ["shop/fork.py"], task
            for earlier in files.keys() & after:
                laptop.sh(f"git -C shop cat-file -e {task['origin']}:{files[earlier]}")


@pytest.mark.clients("claude")
def test_a_turn_in_a_terminal_that_ends_while_the_daemon_is_down_keeps_its_answer():
    with network("desk") as net:
        desk = add_machine(net, "desk")
        install_clients(desk, ["claude"])
        with project_terminal(desk, [item(1, "crash")], desk) as terminal:
            terminal.run(f"{RUN} --with claude --terminal")
            kill_daemon_during_a_task(desk, down_s=4)
            wait_finished(desk, 100)
            code, report = review(desk)
    assert (code, report["tasks"][0]["attempts"]) == (0, 1)
