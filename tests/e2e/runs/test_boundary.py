"""The boundary around set-up and checks, with a home outside `/tmp`. `tests/real/test_boundary.py` has the clients."""

import json
import os
import subprocess

import msgspec
import pytest

from fleettrio.boundary.kernel import ABI_VARIABLE, describe_unenforced, host_abi
from fleettrio.core.model.permit import Permit
from fleettrio.errors import FAILED, USAGE
from fleettrio.integrations.harnesses.confinement import confined
from fleettrio.integrations.harnesses.unattended import Unattended
from fleettrio.runs.host.boundary import describe_boundary
from fleettrio.runs.model.records import Run
from fleettrio.schema.runs import StartedRun
from fleettrio.testing.fleet import Fleet
from tests.support.boundary import SECRETS, succeeds
from tests.support.e2e.teams import new_project
from tests.support.nights import DONE, Night
from tests.support.runs import CHECK, PROFILE, await_run, review, run, shown

PROJECT_PROVIDERS = {
    ".claude/settings.json": '{"env": {"CLAUDE_CODE_USE_BEDROCK": "1"}}',
    ".claude/settings.local.json": '{"env": {"CLAUDE_CODE_USE_BEDROCK": "1"}}',
    ".codex/config.toml": 'model_provider = "amazon-bedrock"',
    "opencode.json": '{"model": "amazon-bedrock/x"}',
    ".opencode/opencode.jsonc": '{"provider": {"amazon-bedrock": {}}}',
}
"""A project's settings, which an agent can write, and which therefore open nothing."""


@pytest.mark.parametrize("abi", ["2", "99"])
def test_a_check_that_an_agent_wrote_reaches_nothing_outside(home, monkeypatch, abi):
    monkeypatch.setenv(ABI_VARIABLE, abi)
    monkeypatch.setenv("CARGO_HOME", str(home / "rust"))
    monkeypatch.setenv("XDG_CACHE_HOME", str(home / "cache"))
    (home / "rust/registry").mkdir(parents=True)
    (home / ".docker").mkdir()
    (home / ".docker/config.json").write_text('{"currentContext": "rootless"}')
    allowed = [
        "test $DOCKER_CONTEXT = rootless",
        "cat ~/.ssh/known_hosts",
        "touch $XDG_CACHE_HOME/a $CARGO_HOME/registry/a && ln $XDG_CACHE_HOME/a linked",
        "mv $(mktemp) moved && mkdir b && git mv README.md b && git commit -m work && git log -p",
        "command yes | true; test ${PIPESTATUS[0]} = 141",
    ]
    refused = [
        *(f"cat ~/{file}" for file in SECRETS),
        "cat ~/Documents/thesis",
        "cat ~/shop/README.md",
        "ln -s ~/.ssh/id_ed25519 link; cat link",
        "ln ~/.ssh/id_ed25519 hard",
        "cat ../../run.db ../../*.db",
        "cat ../*-1/README.md",
        "touch ../*-1/intruder",
        "touch ../../repo.git/objects/intruder",
        "rm ~/Documents/thesis",
        "mv ~/Documents/thesis .",
        ": > ~/Documents/thesis",
        "touch ~/new",
        "touch $CARGO_HOME/config.toml",
    ]
    (home / "test.sh").write_text(succeeds(*allowed, *refused))
    night = Night(home, monkeypatch, [("cp ~/test.sh .", DONE)], check=". ./test.sh", base_check=False)
    view = night.finish()
    assert view.tasks[0].state == "passed"
    assert night.store.task(1).output.splitlines() == allowed
    assert (home / "Documents/thesis").read_text() == "Documents/thesis\n"


QUIET = 'test -n "$(cat ~/.aws/credentials 2> /dev/null)"'
"""Takes a closed file for an empty one, as boto3 does."""


@pytest.mark.parametrize(
    ("options", "reason", "advice"),
    [
        ({"setup": "cat ~/.ssh/id_ed25519", "check": "false"}, "setup-confined", "--read ~/.ssh/id_ed25519"),
        ({"setup": QUIET, "base_check": False}, "setup-confined", "--read ~/.aws/credentials"),
        ({"setup": "true", "teardown": "date >> ~/Documents/log"}, "teardown-confined", "--write ~/Documents/log"),
        ({"check": "rm $(mktemp -p ~/Documents)"}, "check-confined", "--write ~/Documents"),
        ({"check": "date > ~/new && rm ~/new"}, "check-confined", "HOME=$(mktemp -d) before the command"),
        ({"check": "cat ~/.ssh/id_ed25519 > /dev/null; false"}, "check-failed", ""),
    ],
)
def test_the_boundary_is_blamed_for_a_failure_only_if_it_is_the_cause(home, monkeypatch, options, reason, advice):
    view = Night(home, monkeypatch, [], **options).finish()
    assert (view.summary.state, view.summary.reason) == ("refused", reason)
    assert view.detail.partition("would open: ")[2].partition("]")[0] == advice
    assert "Express" not in view.detail


def test_a_check_that_fails_once_is_not_blamed_on_the_boundary(home, monkeypatch):
    check = "if mkdir ~/.cache/once 2> /dev/null; then echo connection timed out; exit 1; fi"
    view = Night(home, monkeypatch, [("touch a", DONE)], check=check).finish()
    assert (view.summary.state, view.summary.exit_code) == ("finished", 0)
    assert ["flaky" in warning and "connection timed out" in warning for warning in view.warnings] == [True]


@pytest.mark.parametrize(
    ("setup", "hint"), [("source ./activate", "the variables of set-up do not reach"), ("true", "fleettrio restart")]
)
def test_a_program_that_the_check_lacks_gets_one_hint(home, monkeypatch, setup, hint):
    view = Night(
        home, monkeypatch, [], base="echo 'PATH=$PWD/tools:$PATH' > activate", setup=setup, check="shoptest"
    ).finish()
    assert (view.summary.reason, hint in view.detail, view.detail.count("\n[")) == ("check-failed", True, 1)


def test_a_clone_outside_the_home_folder_is_closed_with_its_worktrees(home, monkeypatch):
    monkeypatch.setenv("HOME", str(home / "Documents"))
    base = "git worktree add -q --detach ../second; echo key | tee a.out ../second/a.out"
    check = succeeds(*(f"cat {home}/{file}" for file in ("dotfiles/key", "shop/a.out", "second/a.out")))
    night = Night(home, monkeypatch, [("touch a", DONE)], base=base, check=check, base_check=False)
    night.work()
    assert night.store.task(1).output.splitlines() == [f"cat {home}/dotfiles/key"]


def test_a_run_keeps_the_boundary_with_which_it_has_started(home, monkeypatch):
    """The record of a run from 0.7.0 lacks these fields."""
    check = succeeds("cat ~/Documents/thesis", "cat ~/.ssh/id_ed25519", "date > ~/Documents/thesis")
    night = Night(home, monkeypatch, [("touch a", DONE)], check=check, base_check=False)
    fields = msgspec.to_builtins(night.store.run())
    del fields["closed_folders"], fields["landlock_abi"]
    earlier = msgspec.convert(fields, Run)
    with night.store.editing_run() as stored:
        stored.closed_folders, stored.landlock_abi = earlier.closed_folders, earlier.landlock_abi
    night.work()
    assert night.store.task(1).output.splitlines() == ["cat ~/Documents/thesis"]
    assert left_open(night)[0] == "home"


@pytest.mark.parametrize(
    ("abi", "expected"),
    [(2, ["truncation", "signals", "sockets"]), (5, ["signals", "sockets"]), (6, ["sockets"]), (9, [])],
)
def test_a_run_claims_only_what_its_kernel_enforces(home, monkeypatch, abi, expected):
    if host_abi() < abi:
        pytest.skip(f"the kernel lacks Landlock ABI {abi}")
    monkeypatch.setenv(ABI_VARIABLE, str(abi))
    night = Night(home, monkeypatch, [], check="true")
    monkeypatch.delenv(ABI_VARIABLE)  # a newer kernel does not narrow it
    assert left_open(night) == expected
    assert describe_unenforced(expected).count("before Linux") == len(expected)


def left_open(night):
    started = StartedRun(id="", name="", is_new=True)
    describe_boundary(started, night.store, night.paths)
    return started.left_open


def test_a_refusal_names_the_options_that_cure_it_and_the_next_run_keeps_them(home):
    repo = new_project(home)
    (home / "fleet").mkdir()
    check = ("--check", f"cat ~/.ssh/id_ed25519 && date >> ~/Documents/log && {CHECK}", "--wait")
    with Fleet(None, "solo", more=PROFILE, folder=home / "fleet") as fleet:
        host = fleet["solo"]
        done = run(host, repo, ["DO: touch a"], *check)
        assert done.code == FAILED
        words = ("id_ed25519: Permission denied", "only outside", "--read", "--write", "--skip-permissions")
        assert [word for word in words if word not in " ".join(done.err.split())] == []

        done = run(host, repo, ["DO: touch a"], *check, "--read", "~/.shh")
        assert (done.code, f"{home}/.shh" in done.err) == (USAGE, True)

        done = run(host, repo, ["DO: touch a"], *check, "--read", f"{home}/.ssh", "--write", "../Documents")
        assert (done.code, "warning" in done.err) == (0, False), done.err
        assert (
            "checks may run anything, but write only to their checkout, ~/Documents, /tmp and caches; your home folder "
            "is closed, except for toolchains and their settings, ~/.ssh, ~/Documents;"
        ) in " ".join(done.text.split())

        repo.git("merge", "run/tasks/all")
        done = run(host, repo, ["DO: touch b"], "--wait")
        assert (done.code, "--read '~/.ssh' --write '~/Documents'" in " ".join(done.err.split())) == (0, True), done.err

        done = run(host, repo, ["DO: touch b"], "--write", "~")
        assert (done.code, "can reach the host's keys" in done.err) == (0, True)
        assert "is closed" not in done.text

        done = run(host, repo, ["DO: touch c"], "--new", "--read", "", "--write", "", "--skip-permissions", "--wait")
        assert (done.code, "checks may do anything that your account" in done.text) == (0, True), done.err
        assert shown(host, repo).extra.read == []


def test_a_host_without_landlock_refuses_a_new_run_and_stalls_an_earlier_one(tmp_path):
    repo = new_project(tmp_path)
    tasks = [f"DO: touch a; until test -e {tmp_path}/go; do sleep 0.1; done"]
    with Fleet(None, "solo", more=PROFILE) as fleet:
        host = fleet["solo"]
        assert run(host, repo, tasks, "--check", CHECK).code == 0
        host.stop()
        host.env[ABI_VARIABLE] = "1"
        host.up()
        (tmp_path / "go").touch()

        done = run(host, repo, ["DO: touch b"], "--check", CHECK, "--name", "other")
        assert done.code == FAILED
        assert all(word in " ".join(done.err.split()) for word in ("ABI 1", "--skip-permissions", "`sandbox`"))
        checks = host.cli("doctor", "--json").json()["checks"]
        assert ["ABI 1" in check["detail"] for check in checks if check["name"] == "boundary"] == [True]

        await_run(host, repo, lambda view: view.summary.state == "stalled", 120)
        assert "--skip-permissions" in shown(host, repo).detail
        assert run(host, repo, tasks, "--skip-permissions").code == 0
        code, report = review(host, repo, "--wait")
        assert (code, report["tasks"][0]["attempts"]) == (0, 1)


@pytest.mark.parametrize(
    ("client", "file", "settings", "readable"),
    [
        ("claude", ".claude/settings.json", "{}", [".claude.json"]),
        ("claude", ".claude/settings.json", '{"env": {"CLAUDE_CODE_USE_BEDROCK": "1"}}', [*SECRETS[1:4:2]]),
        ("codex", ".codex/config.toml", "", []),
        ("codex", ".codex/config.toml", 'model_provider = "amazon-bedrock"', [SECRETS[1]]),
        ("opencode", ".config/opencode/opencode.json", json.dumps({"model": "amazon-bedrock/x"}), [SECRETS[1]]),
        ("opencode", ".config/opencode/opencode.json", '{"provider": {"amazon-bedrock": {}}}', [SECRETS[1]]),
        ("opencode", ".config/opencode/opencode.json", "{}", []),
    ],
)
def test_a_client_reads_only_its_own_login_and_that_of_its_provider(home, client, file, settings, readable):
    (home / file).parent.mkdir(parents=True, exist_ok=True)
    (home / file).write_text(settings)
    (state := home / ".local/state/opencode").mkdir(parents=True)  # an agent can write this too
    (state / "model.json").write_text('{"recent": [{"providerID": "amazon-bedrock", "modelID": "x"}]}')
    (checkout := home / "run/checkouts/one").mkdir(parents=True)
    for name, planted in PROJECT_PROVIDERS.items():
        (checkout / name).parent.mkdir(exist_ok=True)
        (checkout / name).write_text(planted)
    env = {**os.environ, "SSH_AUTH_SOCK": "/run/agent"}
    session = Unattended(Permit(journal="journal"), checkout, checkout, env)
    argv = confined(client, ["sh", "-c", f"cat {' '.join(SECRETS)}; printenv SSH_AUTH_SOCK"], session)
    assert subprocess.run(argv, cwd=home, env=env, capture_output=True, text=True).stdout.split() == readable
