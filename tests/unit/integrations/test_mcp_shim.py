"""The MCP proxy, with the test in place of the daemon."""

import contextlib
import json
import os
import signal
import socket
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from fleettrio.integrations import mcp_shim
from fleettrio.testing.hosts import clean_environment


@contextlib.contextmanager
def connected_shim(*arguments):
    """Yield the proxy's process, and the daemon's end of its connection."""
    with tempfile.TemporaryDirectory(prefix="ft-") as home, socket.socket(socket.AF_UNIX) as listener:
        Path(home, "run").mkdir()
        listener.bind(f"{home}/run/fleettrio.sock")
        listener.listen()
        listener.settimeout(90)
        command = [sys.executable, "-m", "fleettrio", "mcp", *arguments]
        env = {**clean_environment(), "FLEETTRIO_HOME": home}
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=env) as shim:
            connection, _ = listener.accept()
            connection.settimeout(90)
            with connection.makefile("rw") as daemon:
                connection.close()  # the file keeps it open
                yield shim, daemon


@pytest.mark.parametrize(
    ("arguments", "names"),
    [
        ("", ""),
        ("--names compat", "seed4"),
        ("--names=compat", "seed4"),
        ("--names seed4", "seed4"),
        ("--names=seed4", "seed4"),
    ],
)
def test_names_option_is_translated_to_its_socket_value(arguments: str, names: str) -> None:
    with connected_shim(*arguments.split()) as (_, daemon):
        assert json.loads(daemon.readline())["params"]["names"] == names


def test_refusal_is_read_although_the_request_can_no_longer_be_written() -> None:
    call = {"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": {"name": "x" * 1_000_000}}
    with connected_shim() as (shim, daemon):
        hello = json.loads(daemon.readline())
        print(json.dumps(call), file=shim.stdin, flush=True)
        daemon.read(1)
        shim.send_signal(signal.SIGSTOP)
        os.waitpid(shim.pid, os.WUNTRACED)
        print(json.dumps({"id": hello["id"], "error": {"message": "unknown-token"}}), file=daemon)
        daemon.close()
        shim.send_signal(signal.SIGCONT)
        assert "unknown-token" in shim.stdout.readline()


def test_unknown_names_value_is_a_usage_error(capsys: pytest.CaptureFixture[str]) -> None:
    assert mcp_shim.main(["--names", "other"]) == 2
    assert "--names compat" in capsys.readouterr().err
