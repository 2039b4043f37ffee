"""Output and exit codes of `init`, `host` and `config`, run as real processes with private homes."""

import json
import os
import pty
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from fleettrio.config.paths import resolve_paths
from fleettrio.identity.keys import read_operator_token
from fleettrio.panes.processes import process_of
from fleettrio.testing.hosts import clean_environment
from fleettrio.testing.waiting import wait_until


class Host:
    """Runs the CLI with a private FLEETTRIO_HOME."""

    def __init__(self, home: Path, name: str) -> None:
        self.home = home / name
        self.env = {**clean_environment(), "FLEETTRIO_HOME": str(self.home), "COLUMNS": "80"}

    def run(self, *arguments: str, code: int = 0, **env: str) -> str:
        """Run a command, check its exit code, and return its standard output followed by its standard error."""
        done = subprocess.run(
            [sys.executable, "-m", "fleettrio", *arguments],
            env={**self.env, **env},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=180,
        )
        assert done.returncode == code, done.stdout + done.stderr
        return done.stdout + done.stderr

    def answer(self, *arguments: str, answer: str) -> tuple[int, str]:
        """Run a command on a pseudo-terminal and type `answer`. Return the exit code and the output."""
        controller, terminal = pty.openpty()
        child = subprocess.Popen(
            [sys.executable, "-m", "fleettrio", *arguments],
            env=self.env,
            stdin=terminal,
            stdout=terminal,
            stderr=terminal,
        )
        os.close(terminal)
        os.write(controller, answer.encode() + b"\n")
        output = b""
        while True:
            try:
                chunk = os.read(controller, 4096)
            except OSError:  # Linux raises EIO once the other end is closed.
                break
            if not chunk:
                break
            output += chunk
        os.close(controller)
        return child.wait(timeout=180), output.decode()


def host_line(output: str) -> str:
    (line,) = (line for line in output.splitlines() if line.startswith("ft-host-1:"))
    return line


@pytest.fixture
def alpha(home: Path) -> Host:
    host = Host(home, "alpha")
    host.run("init", "--host", "alpha", "--new-fleet", "prod")
    return host


@pytest.fixture
def beta(home: Path) -> Host:
    return Host(home, "beta")


def export(host: Host, file: Path) -> Path:
    with file.open("wb") as out:
        subprocess.run(
            [sys.executable, "-m", "fleettrio", "host", "export"], env=host.env, stdout=out, check=True, timeout=180
        )
    return file


def test_host_add_export_and_import_establish_mutual_trust(alpha: Host, beta: Host, home: Path) -> None:
    line = host_line(beta.run("init", "--host", "beta"))
    assert host_line(beta.run("init")) == line
    assert "revision 2" in alpha.run("host", "add", line, "--grants", "send,reply,spawn:reviewer", "--yes")
    file = export(alpha, home / "fleet.cbor")
    assert "alpha beta" in beta.run("host", "import", str(file), "--yes")
    table = json.loads(beta.run("host", "list", "--json"))
    assert [(row["host"], row["grants"], row["is_self"]) for row in table["hosts"]] == [
        ("alpha", ["ask", "broadcast", "reply", "report", "send"], False),
        ("beta", ["reply", "send", "spawn:reviewer"], True),
    ]
    assert (table["rev"], table["is_owner"], table["problem"]) == (2, False, "")
    alpha.run("host", "revoke", "beta", "--yes")
    assert "REVOKED" in alpha.run("host", "list")


def test_host_add_without_a_terminal_requires_yes(alpha: Host, beta: Host) -> None:
    line = host_line(beta.run("init", "--host", "beta"))
    assert "--yes" in alpha.run("host", "add", line, code=2)
    assert "beta" not in alpha.run("host", "list")


@pytest.mark.parametrize(("answer", "joined"), [("y", True), ("n", False)])
def test_host_add_asks_operator_to_confirm_fingerprint_phrase(
    alpha: Host, beta: Host, answer: str, joined: bool
) -> None:
    output = beta.run("init", "--host", "beta")
    code, prompt = alpha.answer("host", "add", host_line(output), answer=answer)
    phrase = output.splitlines()[1].strip()
    assert len(phrase.split()) == 6
    assert phrase in prompt
    assert (code == 0) is joined
    assert ("beta" in alpha.run("host", "list")) is joined


def test_changing_the_fleet_requires_the_operator_token(alpha: Host, beta: Host) -> None:
    line = host_line(beta.run("init", "--host", "beta"))
    assert "FLEETTRIO_TOKEN" in alpha.run("host", "add", line, "--yes", code=3, FLEETTRIO_TOKEN="x" * 43)
    token = read_operator_token(resolve_paths(alpha.env))
    assert token is not None
    alpha.run("host", "add", line, "--yes", FLEETTRIO_TOKEN=token)


@pytest.mark.parametrize(
    "arguments",
    [
        ("init",),
        ("host", "add", "ft-host-1:x", "--yes"),
        ("host", "import", "/dev/null", "--yes"),
        ("host", "revoke", "alpha", "--yes"),
    ],
)
def test_fleet_cannot_be_changed_from_inside_a_harness(alpha: Host, arguments: tuple[str, ...]) -> None:
    before = alpha.run("host", "list")
    output = alpha.run(*arguments, code=3, CLAUDECODE="1")
    assert "CLAUDECODE" in output
    assert alpha.run("host", "list") == before


@pytest.mark.real_exec
def test_running_daemon_decides_who_may_change_the_fleet(alpha: Host, beta: Host) -> None:
    """An agent that hides its token and harness variables is still identified by its process."""
    line = host_line(beta.run("init", "--host", "beta"))
    daemon = re.search(r"process (\d+)", alpha.run("up"))
    assert daemon is not None
    running = process_of(int(daemon[1]))
    assert running is not None
    try:
        operator = read_operator_token(resolve_paths(alpha.env))
        assert operator is not None
        worker = alpha.run("attach", "--name", "lead", "--pid", str(os.getpid()), FLEETTRIO_TOKEN=operator)
        assert "FLEETTRIO_TOKEN=" in worker
        output = alpha.run("host", "add", line, "--yes", code=3, FLEETTRIO_TOKEN=operator)
        assert "lead" in output.split()
        assert json.loads(alpha.run("host", "list", "--json"))["rev"] == 1
    finally:
        os.kill(running.pid, signal.SIGTERM)  # This process is now an agent, so it may not run `down`.
        # The socket disappears before the store is closed. Wait for the exit before the home is deleted.
        wait_until("the daemon has exited", lambda: not running.is_alive)


@pytest.mark.parametrize(
    ("arguments", "code", "expected"),
    [
        (("host", "add", "nonsense", "--yes"), 3, "ft-host-1:"),
        (("host", "import", "/dev/null", "--yes"), 3, "fleet file"),
        (("host", "revoke", "nobody", "--yes"), 3, "alpha"),
        (("host", "revoke", "nobody"), 3, "'nobody'"),
        (("host", "revoke", "alpha", "--yes"), 3, "owner"),
        (("init", "--new-fleet", "other"), 3, "fleet.cbor"),
        (("init", "--new-fleet", "Not A Name"), 2, "'Not A Name'"),
        (("init", "--host", "ALL"), 2, "'ALL'"),
        (("init", "--host", "gamma"), 3, "'alpha'"),
    ],
)
def test_invalid_command_fails_and_names_the_cause(
    alpha: Host, arguments: tuple[str, ...], code: int, expected: str
) -> None:
    assert expected in alpha.run(*arguments, code=code)


def test_unknown_grant_is_a_usage_error(alpha: Host, beta: Host) -> None:
    line = host_line(beta.run("init", "--host", "beta"))
    assert "spawn:PROFILE" in alpha.run("host", "add", line, "--grants", "sned", "--yes", code=2)


def test_host_list_before_init_suggests_init(beta: Host) -> None:
    assert "fleettrio init" in beta.run("host", "list", code=3)
    assert not beta.home.exists()


def test_init_stores_broker_password_in_a_private_file(beta: Host) -> None:
    output = beta.run("init", "--host", "beta", "--broker", "amqp://bob:hunter%202@127.0.0.1:5672/fleet")
    toml = (beta.home / "fleettrio.toml").read_text()
    secret = beta.home / "state" / "keys" / "broker.password"
    assert "hunter" not in output + toml
    assert secret.read_text() == "hunter 2\n"
    assert secret.stat().st_mode & 0o077 == 0
    config = json.loads(beta.run("config", "show", "--json"))
    assert (config["broker"]["uris"], config["broker"]["user"]) == (["amqp://127.0.0.1:5672/fleet"], "bob")
    assert config["host"]["id"] == "beta"
    assert "[broker]" in beta.run("init", "--broker", "amqp://127.0.0.1/other", code=3)


def test_config_show_redacts_notification_url(beta: Host) -> None:
    output = beta.run("config", "show", FLEETTRIO_NOTIFY_URL="https://ntfy.example/secret-topic")
    assert "[notify]" in output
    assert 'url = "https://ntfy.example/…"' in output
    assert "secret-topic" not in output


@pytest.mark.parametrize("uri", ["http://h", "amqps://", "amqps://[::1", "words"])
def test_init_with_invalid_broker_uri_writes_no_configuration(beta: Host, uri: str) -> None:
    assert "--broker" in beta.run("init", "--host", "beta", "--broker", uri, code=3)
    assert not (beta.home / "fleettrio.toml").exists()


@pytest.mark.parametrize(
    ("uri", "expected"),
    [
        ("amqp://broker.example/fleet", "allow_plaintext"),
        ("amqps://broker.example/fleet?verify=ignore", "ca_file"),
    ],
)
def test_config_check_and_init_refuse_what_the_daemon_would_refuse(beta: Host, uri: str, expected: str) -> None:
    assert expected in " ".join(beta.run("init", "--host", "beta", "--broker", uri, code=3).split())
    assert not (beta.home / "fleettrio.toml").exists()
    output = beta.run("config", "check", code=3, FLEETTRIO_BROKER_URIS=uri)
    assert expected in " ".join(output.split())
    beta.run("config", "check", FLEETTRIO_BROKER_URIS="amqp://127.0.0.1/fleet")


def test_config_check_lists_all_errors_and_config_path_lists_files(beta: Host) -> None:
    assert beta.run("config", "check").startswith("ok:")
    beta.home.mkdir()
    (beta.home / "fleettrio.toml").write_text("[brokr]\n[log]\nlevel = 'loud'\n")
    output = beta.run("config", "check", code=3)
    assert "brokr" in output
    assert "log.level" in output
    paths = json.loads(beta.run("config", "path", "--json"))
    assert paths["socket"] == beta.run("config", "path", "socket").strip()


def test_next_step_hints_fit_80_columns(alpha: Host, home: Path) -> None:
    unjoined = Host(home, "lonely")
    init_output = unjoined.run("init", "--host", "lonely")
    output = (
        init_output
        + unjoined.run("host", "list")
        + alpha.run("init")
        + alpha.run("host", "add", "--yes", host_line(init_output))
    )
    steps = re.findall(r"^next: .*(?:\n +.*)*", output, re.MULTILINE)
    assert len(steps) == 4
    assert all(len(line) <= 80 for step in steps for line in step.splitlines()), steps
