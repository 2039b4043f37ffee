"""Every option takes effect, is refused, or causes a warning that names it."""

import functools
import itertools

import click
import msgspec
import pytest

from fleettrio import schema
from fleettrio.attachments.handover import build_handover
from fleettrio.cli.common.body import read_body
from fleettrio.cli.common.ignored import RULES, warn_about_ignored_options
from fleettrio.cli.main import cli as root
from fleettrio.daemon.socket.jsonrpc import CallError
from fleettrio.schema.attention import OnHostResult
from fleettrio.schema.claims import Claimed, Claims
from fleettrio.schema.files import Uploaded
from fleettrio.schema.pauses import Paused
from tests.support.cli.canned import MSG, TRACE, answered, sent, view
from tests.support.repositories import Repo

COMMANDS = {
    "send": ["w"],
    "reply": ["@last"],
    "broadcast": [],
    "ask": ["w"],
    "answer": ["1234"],
    "inbox": [],
    "show": ["1234"],
    "trace": ["1234"],
    "attach": [],
    "spawn": ["coder"],
    "stop": ["w"],
    "claim": ["key"],
    "pause": [],
}
VALUES = {
    "--when": "now",
    "--intent": "handoff",
    "--on-stale": "drop",
    "--takes": "pull",
    "--reply": "nag",
    "--pane": "%3",
    "--file": __file__,
    "--attach": __file__,
    "--base": "HEAD",
    "--count": "2",
}
IMPLIED = {("send", "--lines", "--json"), ("broadcast", "--wait", "--reply")}
"""The first option already does what the second one asks for."""


def find(path):
    command = root
    for name in path.split():
        command = command.get_command(click.Context(command), name)
    return command


def spellings(name):
    """Return each option of a command, with a value other than its default."""
    for option in find(name).params:
        flag = (option.secondary_opts or option.opts)[0]
        if isinstance(option, click.Option) and flag != "--follow":
            is_bare = option.is_flag or (flag == "--wait" and name != "inbox")
            yield flag if is_bare else f"{flag}={VALUES.get(flag, '1')}"


@pytest.fixture
def answering(daemon, monkeypatch):
    monkeypatch.setenv("TMUX", "/tmp/other,1,0")
    monkeypatch.setenv("TMUX_PANE", "%1")
    daemon.answers |= dict.fromkeys(("send", "retry", "coord", "reply", "broadcast", "answer"), sent())
    daemon.answers |= dict.fromkeys(
        ("spawn", "stop"), schema.ControlResult(host="alpha", gid="gid-new", message=view())
    )
    daemon.answers |= {
        "send_many": schema.SentMany([schema.Sent()]),
        "ask": schema.Waited(False, [view()], [], 0, finished=[]),
        "wait": answered(),
        "upload": Uploaded("handle"),
        "confirm": schema.Done(),
        "inbox": schema.InboxRows("human", [view()], 1),
        "pull": schema.Pulled([], 0),
        "show": schema.Shown([view()], []),
        "body": schema.Body(MSG, b"body", "body"),
        "framed": schema.Framed(MSG, "framed"),
        "trace": schema.Traced(TRACE, [view()], [], []),
        "attach": schema.Attached("gid", "w", "alpha", "token", True),
        "list": schema.Fleet("alpha", "fleet", [], []),
        "claim": Claimed(key="key", granted=True, holder="human", fence=1, arbiter="alpha", at=1, lapsed=False),
        "claims": Claims("alpha", [], False),
        "pause": Paused("w", []),
        "team": schema.teams.Members([schema.teams.Member(gid="gid-w", name="w", host="alpha", address="w@alpha")]),
        "keep": schema.Done(),
        "peek": CallError(3, "not-granted", "no grant", ""),
        "project.offer": lambda params: schema.projects.Offered("transfer", params.commits, 2**20, 2**10),
        "project.name": schema.projects.Named([]),
        "on_host": lambda params: OnHostResult(msgspec.to_builtins(daemon.answers[params.method])),
    }
    return daemon


@pytest.fixture
def cached_git_work(monkeypatch, tmp_path_factory):
    """Build the git work once for each set of arguments. The repository does not change during a test."""
    built = {}

    def build_once(directory, _folder, **options):
        key = repr((directory, options))
        if key not in built:
            built[key] = build_handover(directory, tmp_path_factory.mktemp("work"), **options)
        return built[key]

    monkeypatch.setattr("fleettrio.attachments.outgoing.build_handover", build_once)


def without_elapsed_time(params):
    fields = msgspec.structs.asdict(params)
    return {name: value > 1 if name in ("limit_s", "wait_s") and value else value for name, value in fields.items()}


@pytest.mark.usefixtures("cached_git_work")
@pytest.mark.parametrize("name", COMMANDS)
def test_no_option_is_silently_ignored_beside_another(cli, answering, name, tmp_path, monkeypatch):
    Repo.new(tmp_path / "repo", a_txt="old").write(0, a_txt="new")
    monkeypatch.chdir(tmp_path / "repo")
    monkeypatch.setattr("fleettrio.cli.messages.attaching.read_optional_body", read_body)  # `select` needs a real file
    monkeypatch.setattr("fleettrio.cli.agents.spawn._ANNOUNCE_S", 0)  # this daemon never lists the new agent

    @functools.cache
    def outcome(*options):
        answering.calls.clear()
        result = cli(name, *COMMANDS[name], *options, stdin=b'{"to": "w", "text": "x"}')
        assert {method for method, _ in answering.calls} <= answering.answers.keys()  # or the output has a timestamp
        calls = [(method, without_elapsed_time(params)) for method, params in answering.calls]
        return result, repr((calls, result.out))

    alone = {(): outcome()} | {(option,): outcome(option) for option in spellings(name)}
    silent = []
    for base, added in itertools.product(alone, spellings(name)):
        if added not in base and (name, *base, added) not in IMPLIED:
            result, effect = outcome(*sorted((*base, added)))  # click passes options on by name, not in order
            is_named = "warning: " in result.err and added.partition("=")[0] in result.err
            if result.code != 2 and effect == alone[base][1] and not is_named:
                silent.append((*base, added))
    assert silent == []


@pytest.mark.parametrize(
    ("line", "ignored"),
    [
        ("send w x --timeout 5", "--timeout"),
        ("send --retry 1234 x --live --key k", "--live, --key"),
        ("send w x --no-causal --on-stale note", "--on-stale"),
        ("send w x --key=", "--key"),
        ("send w x --supersedes=", "--supersedes"),
        ("send w x --expires 1h --expires 2h", "--expires"),
        ("send w --wait delivered", "--wait=delivered"),
        ("send w --wait 50", "--timeout"),
        ("send w \u2014wait", "--wait"),
        ("broadcast x --group a --group b", "--group"),
        ("spawn coder --no-wait --timeout 5", "--timeout"),
        ("stop w --wait --no-wait", "--wait"),
        ("claim --list --lapsed", "--lapsed"),
        ("attach --take", "--take"),
        ("attach --pane %3 --pid 7", "--pid"),
        ("attach --command cat --pid 7", "--pid"),
        ("attach --command cat --stream --takes pull", "--command, --stream"),
        ("attach --transport screen --target w --takes pull", "--transport, --target"),
        ("send w x --wait --timeout 5 --live --live --path a --path b", ""),
        ("send w x --after 1h --path a --on-stale drop --live --remind 1h", ""),
        ("send --retry 1234 x --wait --timeout 5 --json", ""),
        ("attach --name w --take --pid 7 --takes pull --group a --group b", ""),
    ],
)
def test_ignored_option_is_named_and_the_command_succeeds(cli, answering, line, ignored):
    result = cli(*line.split())
    assert (result.code, result.err.count("warning: ")) == (0, bool(ignored))
    assert ignored in " ".join(result.err.split())


@pytest.mark.parametrize(
    ("path", "arguments", "ignored"),
    [
        ("claude", "--take", "--take"),
        ("codex", "--take", "--take"),
        ("opencode", "--take", "--take"),
        ("doctor", "--limit 5", "--limit"),
        ("doctor", "--fix clock --json", "--json"),
        ("doctor", "--fix clock --probe claude", "--fix"),
        ("doctor", "--probe claude --limit 5 --json", ""),
        ("up", "-f --wait-ready", "--wait-ready"),
        ("config path", "log --json", "--json"),
        ("dlq show", "1234 --body --json", "--body"),
        ("broker plan", "--policy --user admin", "--user"),
        ("broker plan", "--apply --host beta", "--host"),
        ("broker plan", "--apply --host beta --json", ""),
        ("bench", "plot --rounds 3", "--rounds"),
        ("bench", "hop --profile out --rounds 3", "--rounds"),
    ],
)
def test_rules_of_commands_that_act_on_the_host(capsys, path, arguments, ignored):
    context = find(path).make_context(f"fleettrio {path}", arguments.split(), **root.context_settings)
    warn_about_ignored_options(context)
    warnings = capsys.readouterr().err
    assert warnings.count("warning: ") == bool(ignored)
    assert ignored in warnings


def test_rules_name_existing_options():
    for path, rules in RULES.items():
        known = {name for param in find(path.removeprefix("fleettrio")).params for name in param.opts}
        assert {name for rule in rules for name in rule.options.split()} <= known, path


def test_start_options_are_named_when_the_harness_runs_a_utility(cli, home, monkeypatch):
    (home / "claude").write_text("#!/bin/sh\n")
    (home / "claude").chmod(0o755)
    monkeypatch.setenv("PATH", str(home))
    with cli.start("claude", "--name", "a", "-d", "--", "--version") as process:
        _, err = process.communicate(timeout=90)
    assert (process.returncode, b"--name, --detach" in err) == (0, True)


def test_inbox_help_states_the_limit_of_take(cli, answering):
    assert "200" in cli("inbox", "--help").text
    assert [cli("inbox", "--take", "--limit", limit).code for limit in ("200", "201")] == [0, 2]
