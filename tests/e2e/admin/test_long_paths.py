"""Every client reaches the daemon of a home whose socket path is too long for a socket address."""

import json
import subprocess
import sys

import pytest

from fleettrio.testing.hosts import HOOK_PATIENCE, clean_environment


@pytest.mark.parametrize("variable", ["HOME", "XDG_STATE_HOME", "FLEETTRIO_HOME"])
def test_clients_work_in_a_long_home_and_a_deleted_directory(tmp_path, variable):
    inherited = {name: value for name, value in clean_environment().items() if not name.startswith("XDG_")}
    long = tmp_path / ("long " * 40)
    long.mkdir()
    env = {**inherited, "HOME": str(tmp_path), variable: str(long), HOOK_PATIENCE: "5"}

    def run(*arguments, is_lost=False, **more):
        lose = ["sh", "-c", 'mkdir gone && cd gone && rmdir ../gone && exec "$@"', "sh"] * is_lost
        command = [*lose, sys.executable, "-m", "fleettrio", *arguments]
        return subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=env | more, cwd=tmp_path, text=True
        )

    def output(*arguments, given="", **more):
        with run(*arguments, **more) as process:
            return process.communicate(given, timeout=90)[0]

    output("up", "--keep-env")
    env["FLEETTRIO_TOKEN"] = next(long.rglob("operator.token")).read_text().strip()
    try:
        assert list(long.rglob("fleettrio.sock"))
        checks = {check["name"]: check["ok"] for check in json.loads(output("doctor", "--json"))["checks"]}
        assert checks["home"]
        assert checks["daemon"]
        token = json.loads(output("attach", "--name", "worker", "--harness", "claude", "--json"))["token"]
        start = json.dumps({"hook_event_name": "SessionStart", "session_id": "s", "source": "startup"})
        assert "worker@" in output("hook", "claude", given=start, is_lost=True, FLEETTRIO_TOKEN=token)
        hello = {"protocolVersion": "2025-11-25", "capabilities": {}, "clientInfo": {"name": "t", "version": "1"}}
        with run("mcp", is_lost=True, FLEETTRIO_TOKEN=token) as proxy:
            for method, params in (("initialize", hello), ("tools/call", {"name": "fleet_list", "arguments": {}})):
                request = {"jsonrpc": "2.0", "id": method, "method": method, "params": params}
                print(json.dumps(request), file=proxy.stdin, flush=True)
                result = json.loads(proxy.stdout.readline())["result"]
        assert not result.get("isError"), result
    finally:
        output("down")
