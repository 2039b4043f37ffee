"""`attach`, `detach` and `token`, and behaviour shared by all commands."""

import os
import pty
import shlex
import subprocess
import sys

import click
import pytest
from rich.cells import cell_len

from fleettrio import schema
from fleettrio.cli.common.connect import reload_daemon
from fleettrio.cli.main import COMMANDS
from fleettrio.cli.main import cli as root
from fleettrio.errors import ConfigError
from fleettrio.integrations.harnesses import HARNESSES
from tests.support.cli.canned import agent, fleet, sent
from tests.support.cli.fake_daemon import Cli, FakeDaemon
from tests.support.in_process import run_in_process

ATTACHED = schema.Attached("gid", "worker", "alpha", "tok'en", True)


def test_attach_prints_token_export(cli: Cli, daemon: FakeDaemon) -> None:
    daemon.answers["attach"] = ATTACHED
    result = cli("attach", "--name", "worker")
    assert result.code == 0
    assert shlex.split(result.text) == ["export", "FLEETTRIO_TOKEN=tok'en"]
    assert "worker@alpha" in result.err
    assert cli("attach", "--json").decoded(schema.Attached) == ATTACHED


@pytest.mark.parametrize(("version", "warns"), [("2.1.361", False), ("3.0.0", True)])
def test_attach_warns_of_a_client_of_an_untested_version(cli, daemon, tmp_path, monkeypatch, version, warns):
    (tmp_path / "claude").write_text(f"#!/bin/sh\necho {version}\n")
    (tmp_path / "claude").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    daemon.answers["attach"] = schema.Attached("gid", "worker", "alpha", "token", True, harness="claude")
    result = cli("attach", "--pane", "mine:%3")
    assert (result.code, f"claude {version}" in result.err) == (0, warns)


def test_attach_passes_all_options(cli: Cli, daemon: FakeDaemon) -> None:
    daemon.answers["attach"] = ATTACHED
    args = "--name w --role lead --takes push --pane mine:%3 --harness script --group a --group b --pid 77 --take"
    assert cli("attach", *args.split()).code == 0
    assert daemon.params_of("attach") == [
        schema.Attach(
            name="w",
            role="lead",
            takes="push",
            pane="mine:%3",
            harness="script",
            groups=["a", "b"],
            pid=77,
            take=True,
            cwd=os.getcwd(),
        )
    ]


@pytest.mark.parametrize(
    ("args", "env", "target"),
    [
        (["--herdr", "w2:p1"], {"HERDR_SOCKET_PATH": "/run/h.sock"}, "/run/h.sock#w2:p1"),
        (["--herdr"], {"HERDR_SOCKET_PATH": "/run/h.sock", "HERDR_PANE_ID": "w7:p3"}, "/run/h.sock#w7:p3"),
        (["--herdr", "/other.sock#term-1"], {"HERDR_PANE_ID": "w7:p3"}, "/other.sock#term-1"),
    ],
)
def test_herdr_target_includes_socket(
    cli: Cli, daemon: FakeDaemon, monkeypatch: pytest.MonkeyPatch, args: list[str], env: dict[str, str], target: str
) -> None:
    daemon.answers["attach"] = ATTACHED
    for key, value in env.items():
        monkeypatch.setenv(key, value)
    assert cli("attach", "--name", "w", *args).code == 0
    params = daemon.params_of("attach")[0]
    assert (params.transport, params.target) == ("herdr", target)


def test_invalid_herdr_usage_is_rejected(cli: Cli, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("HERDR_PANE_ID", raising=False)
    result = cli("attach", "--name", "w", "--herdr")
    assert result.code == 2
    assert "--herdr" in result.err
    assert cli("attach", "--herdr", "x", "--pane", "%3").code == 2
    assert cli("attach", "--herdr", "x", "--transport", "http", "--target", "y").code == 2


def test_attach_prints_pane_detection_to_stderr(cli: Cli, daemon: FakeDaemon) -> None:
    found = "claude in pane %3, idle: a draft is in its composer"
    daemon.answers["attach"] = schema.Attached("gid", "worker", "alpha", "token", True, found)
    result = cli("attach", "--pane", "%3")
    assert result.text == "export FLEETTRIO_TOKEN=token\n"
    assert f"found: {found}" in " ".join(result.err.split())


def test_command_is_split_with_shell_rules(cli: Cli, daemon: FakeDaemon) -> None:
    daemon.answers["attach"] = ATTACHED
    assert cli("attach", "--command", "./work.sh 'two words'").code == 0
    assert daemon.params_of("attach")[0].command == ["./work.sh", "two words"]


DEFAULT_TMUX_DIR = f"/tmp/tmux-{os.getuid()}"


@pytest.mark.parametrize(
    ("tmux", "pane"),
    [
        (f"{DEFAULT_TMUX_DIR}/default,12,0", "%5"),
        (f"{DEFAULT_TMUX_DIR}/my,odd,12,0", f"{DEFAULT_TMUX_DIR}/my,odd:%5"),
        ("/elsewhere/default,1,0", "/elsewhere/default:%5"),
        ("/not a/path,1,0", ""),
    ],
)
def test_here_selects_current_pane(
    cli: Cli, daemon: FakeDaemon, monkeypatch: pytest.MonkeyPatch, tmux: str, pane: str
) -> None:
    daemon.answers["attach"] = ATTACHED
    monkeypatch.setenv("TMUX", tmux)
    monkeypatch.setenv("TMUX_PANE", "%5")
    monkeypatch.delenv("TMUX_TMPDIR", raising=False)
    result = cli("attach", "--here")
    if not pane:
        assert result.code == 2
        assert "/not a/path:%5" in result.err
    else:
        assert daemon.params_of("attach")[0].pane == pane


@pytest.mark.parametrize(
    "args",
    [
        ("--pane", "3"),
        ("--pane", "%3; rm"),
        ("--pane", "%3", "--command", "x"),
        ("--command", "'open"),
        ("--takes", "both"),
        ("--command", ""),
        ("--command", "''"),
        ("--name", ""),
        ("--name", " "),
    ],
)
def test_invalid_attach_usage_exits_2_without_calling_daemon(
    cli: Cli, daemon: FakeDaemon, args: tuple[str, ...]
) -> None:
    assert cli("attach", *args).code == 2
    assert not daemon.calls


@pytest.mark.parametrize(
    ("given", "passed"),
    [("%4", "/tmp/x/side:%4"), ("default:%4", "default:%4"), ("other:%4", "other:%4"), ("/t/x:%4", "/t/x:%4")],
)
def test_bare_pane_id_uses_enclosing_tmux_server(
    cli: Cli, daemon: FakeDaemon, monkeypatch: pytest.MonkeyPatch, given: str, passed: str
) -> None:
    daemon.answers["attach"] = ATTACHED
    monkeypatch.setenv("TMUX", "/tmp/x/side,12,0")
    assert cli("attach", "--pane", given).code == 0
    assert daemon.params_of("attach")[0].pane == passed


def test_here_outside_tmux_is_rejected(cli: Cli, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("TMUX", raising=False)
    result = cli("attach", "--here")
    assert result.code == 2
    assert "--here" in result.err


def test_detach_and_forget(cli: Cli, daemon: FakeDaemon) -> None:
    daemon.answers["detach"] = schema.Done("worker is away")
    assert cli("detach", "worker").text == "worker is away\n"
    assert cli("detach", "worker", "--forget").code == 0
    assert daemon.params_of("detach") == [schema.Detach("worker", False), schema.Detach("worker", True)]


def test_token_create_prints_export(cli: Cli, daemon: FakeDaemon) -> None:
    daemon.answers["token"] = ATTACHED
    assert cli("token", "create", "--name", "ci").text.startswith("export FLEETTRIO_TOKEN=")
    assert daemon.params_of("token") == [schema.Token("ci")]


def test_token_create_warns_that_it_revoked_a_token(cli: Cli, daemon: FakeDaemon) -> None:
    daemon.answers["token"] = schema.Attached("gid", "worker", "alpha", "token", False)
    for options in ((), ("--json",)):
        result = cli("token", "create", "--name", "worker", *options)
        assert (result.code, result.err.startswith("warning:")) == (0, True)


@pytest.mark.parametrize(
    ("changes", "options", "typed", "is_created"),
    [
        ({}, (), b"\n", False),
        ({}, (), b"y\n", True),
        ({}, ("--yes",), b"n\n", True),
        ({"takes": "pull"}, (), b"n\n", True),
        ({"status": "away"}, (), b"n\n", True),
        ({"host": "beta"}, (), b"n\n", True),
    ],
)
def test_token_create_at_a_terminal_asks_only_about_a_running_push_agent(
    cli, daemon, changes, options, typed, is_created
):
    daemon.answers["list"] = schema.Fleet("alpha", "prod-fleet", [], [agent("worker", **changes)])
    daemon.answers["token"] = ATTACHED
    controller, terminal = pty.openpty()
    os.write(controller, typed)
    with cli.start("token", "create", "--name", "worker", *options, stdin=terminal, stderr=terminal) as process:
        printed, _ = process.communicate(timeout=90)
    os.close(terminal)
    os.close(controller)
    assert (process.returncode == 0, b"export" in printed, bool(daemon.params_of("token"))) == (is_created,) * 3


def test_token_create_describes_new_token(cli: Cli, daemon: FakeDaemon, home, snapshot) -> None:
    daemon.answers["token"] = ATTACHED
    snapshot("token_create", cli("token", "create", "--name", "ci").err.replace(str(home), "HOME"))


@pytest.mark.parametrize(
    "args",
    [
        ("spawn", "coder@"),
        ("spawn", "coder", "--name", ""),
        ("send", "a", "text", "--claim", ""),
        ("claim", "  "),
    ],
)
def test_blank_names_are_usage_errors(cli: Cli, daemon: FakeDaemon, args: tuple[str, ...]) -> None:
    result = cli(*args)
    assert result.code == 2
    assert "Expected" not in result.err
    assert not daemon.calls


def test_reload_reports_success_restart_needed_and_failure(
    cli: Cli, daemon: FakeDaemon, capsys: pytest.CaptureFixture[str], snapshot
) -> None:
    daemon.answers["reload"] = [
        schema.Reloaded("prod", 2, ["alpha"]),
        schema.Reloaded("prod", 2, ["alpha"], "fleettrio.toml was changed"),
        ConfigError(["broker.uris: bad"], hint="edit it"),
    ]
    reload_daemon()
    reload_daemon()
    snapshot("reload", capsys.readouterr().out)
    reload_daemon()
    captured = capsys.readouterr()
    assert (captured.out, "broker.uris: bad" in captured.err, "hint: edit it" in captured.err) == ("", True, True)
    daemon.stop()
    reload_daemon()
    assert capsys.readouterr().out == ""


@pytest.mark.parametrize("group", ["host", "config", "token"])
def test_group_without_subcommand_prints_help(cli: Cli, group: str) -> None:
    result = cli(group)
    assert result.code == 2
    assert result.err.startswith("Usage: ")
    assert "Commands:" in result.err
    assert "error:" not in result.err


def test_help_explains_durations_and_when(cli: Cli) -> None:
    text = " ".join(cli("send", "--help").text.split())
    assert "30s, 30m, 2h, 1d" in text
    assert all(f"({when})" in text for when in ("idle", "turn", "now"))
    assert "30s" in cli("inbox", "--help").text


def test_command_summaries_are_not_truncated(cli: Cli, snapshot) -> None:
    snapshot("help", cli("--help").text)
    assert "..." not in cli("host", "--help").text.partition("Commands:")[2]


@pytest.mark.parametrize(("args", "suggestion"), [(("sned",), "send"), (("host", "improt"), "import")])
def test_unknown_command_or_subcommand_suggests_close_match(cli: Cli, args: tuple[str, ...], suggestion: str) -> None:
    result = cli(*args)
    assert result.code == 2
    assert repr(args[-1]) in result.err
    assert repr(suggestion) in result.err


def test_help_lists_token_command_and_demo_options(cli: Cli) -> None:
    assert "token" in cli("--help").text
    text = cli("demo", "--help").text
    assert "--keep" in text
    assert "--without-beta" in text


LONG = f"{'n' * 32}@{'h' * 32}"


def test_list_never_truncates_addresses(cli: Cli, daemon: FakeDaemon) -> None:
    name, host = LONG.split("@")
    daemon.answers["list"] = schema.Fleet("alpha", "prod", [], [agent(name, host)])
    lines = cli.on_terminal("list")
    assert LONG in lines
    assert max(map(len, lines)) <= 80


def test_list_keeps_all_fields_on_narrow_terminal(cli: Cli, daemon: FakeDaemon) -> None:
    daemon.answers["list"] = fleet()
    lines = cli.on_terminal("list", columns=40)
    assert max(map(cell_len, lines)) <= 40
    text = " ".join(" ".join(lines).split())
    for expected in (
        "lead@alpha",
        "MODE push (tmux)",
        "QUEUED 3",
        "ROLE script · worker",
        "unknown-key",
    ):
        assert expected in text
    assert "…" not in text


def test_misspelt_command_with_arguments_suggests_close_match(cli: Cli) -> None:
    result = cli("sned", "a")
    assert result.code == 2
    assert "'send'" in result.err


@pytest.mark.parametrize("args", [("setup",), ("setup", "vim")])
def test_missing_or_invalid_choice_prints_one_error_listing_choices(cli: Cli, args: tuple[str, ...]) -> None:
    result = cli(*args)
    assert (result.code, result.err.count("error: "), result.err.count("\t")) == (2, 1, 0)
    assert all(name in result.err for name in ("claude", "codex", "opencode"))
    assert max(len(line) for line in result.err.splitlines()) <= 80


def every_command() -> list[tuple[str, click.Command]]:
    with click.Context(root) as ctx:
        found = [(name, root.get_command(ctx, name)) for name in root.list_commands(ctx)]
    return [(name, command) for name, command in found if command is not None]


def test_every_registered_command_exists() -> None:
    assert {name for name, _ in every_command()} == set(HARNESSES).union(*COMMANDS.values())


@pytest.mark.parametrize("args", [[], *([name] for name, _ in every_command())])
def test_every_help_fits_80_columns_and_has_an_example(args: list[str]) -> None:
    code, out, _ = run_in_process([*args, "--help"], os.environ)
    text = out.decode()
    assert code == 0
    assert "Example" in text
    assert max(len(line) for line in text.splitlines()) <= 80


@pytest.mark.release
@pytest.mark.parametrize("name", [name for name, _ in every_command()])
def test_every_command_loads_in_a_new_process(name: str) -> None:
    """An import cycle may show only if a command's module is the first to be imported."""
    subprocess.run([sys.executable, "-m", "fleettrio", name, "--help"], capture_output=True, timeout=180, check=True)


def test_send_does_not_import_heavy_modules(cli: Cli, daemon: FakeDaemon) -> None:
    """Users and hooks run `send` constantly, so it must start quickly."""
    daemon.answers["send"] = sent()
    program = (
        "import sys; from fleettrio.cli.main import run; run(['send', 'a', 'text']); "
        "print(sorted({'trio', 'rich', 'aio_pika', 'structlog', 'sqlite3', 'asyncio'} & set(sys.modules)))"
    )
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, timeout=180, check=True)
    assert done.stdout.endswith(b"[]\n")


def test_shell_completion_lists_commands() -> None:
    env = {**os.environ, "_FLEETTRIO_COMPLETE": "bash_complete", "COMP_WORDS": "fleettrio sen", "COMP_CWORD": "1"}
    done = subprocess.run([sys.executable, "-m", "fleettrio"], capture_output=True, timeout=180, check=False, env=env)
    assert done.stdout == b"plain,send\n"
