"""The command line of the MCP proxy."""

import json
import socket
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from fleettrio.integrations import mcp_shim
from fleettrio.testing.hosts import clean_environment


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
    with tempfile.TemporaryDirectory(prefix="ft-") as home, socket.socket(socket.AF_UNIX) as listener:
        Path(home, "run").mkdir()
        listener.bind(f"{home}/run/fleettrio.sock")
        listener.listen()
        listener.settimeout(90)
        command = [sys.executable, "-m", "fleettrio", "mcp", *arguments.split()]
        with subprocess.Popen(command, stdin=subprocess.PIPE, env={**clean_environment(), "FLEETTRIO_HOME": home}):
            connection, _ = listener.accept()
            connection.settimeout(90)
            with connection, connection.makefile("rb") as lines:
                assert json.loads(lines.readline())["params"]["names"] == names


def test_unknown_names_value_is_a_usage_error(capsys: pytest.CaptureFixture[str]) -> None:
    assert mcp_shim.main(["--names", "other"]) == 2
    assert "--names compat" in capsys.readouterr().err
