"""A terminal identifies the operator, unless an agent opened it or its process forwards the socket."""

import contextlib
import getpass
import json
import os
import secrets
import shlex
import shutil
import socket
import subprocess
import sys

import pytest

from fleettrio.daemon.agents.launch.launcher import server_name
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import attach
from tests.support.e2e.user_terminal import FLEETTRIO, Workstation

OPERATOR, UNIDENTIFIED = "human", ""
WHO = """
import json, os, socket, sys
result, how = sys.argv[1:]
if how == "bundled":
    from fleettrio.client.connection import Client
    listener = socket.create_server(("127.0.0.1", 0))  # like a notebook or the dashboard
    caller = Client.connect(SOCKET, os.environ.get("FLEETTRIO_TOKEN", "")).welcome.caller
else:
    spare, stream = socket.socketpair(), socket.socket(socket.AF_UNIX)
    stream.connect(SOCKET)
    stream.sendall(b'{"jsonrpc": "2.0", "id": 1, "method": "hello", "params": {}}\\n')
    caller = json.loads(stream.makefile().readline())["result"]["caller"]
with open(result, "w") as file:
    print(caller, file=file)
"""


class Station(Workstation):
    def who(self, run, how="bundled"):
        """Pass a shell command to `run`, and return the name under which that command reaches the daemon."""
        script, result = self.folder / "who.py", self.folder / secrets.token_hex(4)
        script.write_text(WHO.replace("SOCKET", repr(str(self.host.paths.socket))))
        run(f"{sys.executable} {script} {result} {how}")
        return wait_until("the command has run", lambda: result.exists() and result.read_text()).strip()

    def who_through(self, pane, template, how="bundled"):
        """Type `template` in a pane, with the command in place of `{}`."""
        return self.who(lambda command: self.type(pane, template.format(command)), how)

    def close(self, pane):
        self.room.tmux("kill-pane", "-t", pane)


@pytest.fixture
def station(room):
    with Station(room) as station:
        station.host.up()
        yield station


# --- tmux

OPENINGS = (
    "tmux new-window -d '{}'",
    "tmux split-window -d 'true; {}'",
    "tmux new-session -d '{}'",
    "tmux send-keys -t $(tmux new-window -dP) '{}' Enter",
    "tmux display-popup -E '{}'",
)


@pytest.mark.release_variants
@pytest.mark.parametrize("has_token", [False, True])
def test_panes_on_the_private_server(station, has_token):
    """A person is attached throughout. An operator token in the launcher's environment reaches every pane."""
    pane = station.terminal()
    token = f"FLEETTRIO_TOKEN={station.host.operator_token}" if has_token else ""
    station.type(pane, f"env -u TMUX -u TMUX_PANE {token} {FLEETTRIO} claude --name a")
    station.wait_up(station.wait_agent("a"))
    station.wait_screen(pane, "[claude-")
    private = ("tmux", "-L", server_name(station.host.paths))

    def as_agent(line):
        subprocess.run([*private, "send-keys", "-t", "%0", "-l", f"run {line}"], env=station.host.env, check=True)
        subprocess.run([*private, "send-keys", "-t", "%0", "Enter"], env=station.host.env, check=True)

    def who(opening):
        station.wait_agent("a", "idle")
        return station.who(lambda command: as_agent(opening.format(command)))

    for opening in (*OPENINGS, "env PATH=/usr/bin:/bin tmux new-window -d '{}'"):
        assert who(opening) == UNIDENTIFIED, opening
    for key in 'c%"':
        station.room.tmux("send-keys", "-t", pane, "C-b", key)
        assert station.who_through(pane, "{}") == OPERATOR, key


def test_panes_on_the_users_own_server(station):
    pane, screen = station.terminal(), station.terminal()
    station.type(screen, f"env -u TMUX tmux -L {station.room.socket} attach")  # a popup needs a client
    station.start(pane, "claude --name a")
    station.wait_up(station.wait_agent("a"))
    wait_until("a client is attached", lambda: station.room.tmux("list-clients"))
    for opening in OPENINGS:
        station.wait_agent("a", "idle")
        assert station.who_through(pane, f"run {opening}") == UNIDENTIFIED, opening
    own = station.terminal()
    for opening in ("{}", *OPENINGS):
        assert station.who_through(own, opening) == OPERATOR, opening
    station.close(screen)
    assert station.who_through(own, "{}") == OPERATOR


def test_session_that_a_command_agent_opens(station):
    def run(command):
        station.host.attach_filter("job", "tmux", "-L", station.room.socket, "new-session", "-d", command)
        station.host.ok("send", "job", "go")

    assert station.who(run) == UNIDENTIFIED


# --- forwarded sockets


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as probe:
        return probe.getsockname()[1]


@pytest.fixture(scope="module")
def desk(room):
    """A station that the tests share, because they start no agent in its panes."""
    with Station(room) as desk:
        desk.host.up()
        yield desk


@pytest.fixture(scope="module")
def token(desk):
    return attach(desk.host, "box")


@pytest.fixture(scope="module")
def ssh(desk):
    """Start an sshd on loopback for the current user. Yield the start of a command that logs in."""
    folder, port = desk.folder, free_port()
    for name in ("host-key", "user-key"):
        subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", folder / name], check=True)
    (folder / "known").write_text(f"[127.0.0.1]:{port} {(folder / 'host-key.pub').read_text()}")
    (folder / "sshd.conf").write_text(
        f"ListenAddress 127.0.0.1:{port}\nHostKey {folder}/host-key\nAuthorizedKeysFile {folder}/user-key.pub\n"
        "StrictModes no\nPidFile none\nPasswordAuthentication no\nKbdInteractiveAuthentication no\n"
    )
    if os.getuid() == 0:
        os.makedirs("/run/sshd", exist_ok=True)  # for privilege separation; normally the service creates it
    sshd = shutil.which("sshd", path=f"{os.environ['PATH']}:/usr/sbin")
    with subprocess.Popen([sshd, "-D", "-f", folder / "sshd.conf"], start_new_session=True) as server:
        try:
            wait_until("sshd listens", lambda: connect(("127.0.0.1", port)))
            options = f"-F /dev/null -o UserKnownHostsFile={folder}/known -o IdentityAgent=none -i {folder}/user-key"
            yield f"ssh {options} -p {port} -l {getpass.getuser()}"
        finally:
            server.terminate()


def connect(address, token=None):
    """Return whether `address` accepts connections. With a token, which may be empty, return the daemon's welcome."""
    family = socket.AF_UNIX if isinstance(address, str) else socket.AF_INET
    with contextlib.suppress(ConnectionError, FileNotFoundError), socket.socket(family) as stream:
        stream.settimeout(60)
        stream.connect(address)
        if token is None:
            return True
        stream.sendall(b'{"jsonrpc": "2.0", "id": 1, "method": "hello", "params": {"token": "%s"}}\n' % token.encode())
        with stream.makefile() as lines:
            return json.loads(lines.readline())["result"]
    return None


PYTHON_RELAY = """
import asyncio, sys
async def copy(reader, writer):
    while data := await reader.read(4096):
        writer.write(data)
async def serve(reader, writer):
    back, forth = await asyncio.open_unix_connection(sys.argv[2])
    await asyncio.gather(copy(reader, forth), copy(back, writer))
async def main():
    await (await asyncio.start_unix_server(serve, sys.argv[1])).serve_forever()
asyncio.run(main())
"""
RELAYS = {
    "ssh -R": "{ssh} -N -R {far}:{near} 127.0.0.1",
    "ssh -R through a proxy": "{ssh} -o 'ProxyCommand socat - TCP:%h:%p' -N -R {far}:{near} 127.0.0.1",
    "ssh -L": "{ssh} -t -L {far}:{near} 127.0.0.1 cat",
    "socat from a path": "socat UNIX-LISTEN:{far},fork UNIX-CONNECT:{near}",
    "socat from a port": "socat TCP-LISTEN:{port},bind=127.0.0.1,fork UNIX-CONNECT:{near}",
    "a program for each connection": "socat UNIX-LISTEN:{far},fork 'EXEC:socat - GOPEN\\:{near}'",
    "python": "{python} {script} {far} {near}",
}


@pytest.mark.release_variants
@pytest.mark.parametrize("relay", RELAYS)
def test_forwarded_socket_needs_a_token(desk, ssh, token, home, relay):
    far = str(home / "far")
    port = free_port()
    script = home / "relay.py"
    pane = desk.terminal()
    script.write_text(PYTHON_RELAY)
    near = desk.host.paths.socket
    desk.type(pane, RELAYS[relay].format(ssh=ssh, far=far, near=near, port=port, python=sys.executable, script=script))
    address = ("127.0.0.1", port) if "{port}" in RELAYS[relay] else far
    try:
        welcome = wait_until("the relay answers", lambda: connect(address, ""))
        assert (welcome["caller"], welcome["is_person"]) == (UNIDENTIFIED, False)
        assert connect(address, token)["caller"] == "box"
        assert connect(address, desk.host.operator_token)["is_person"]
    finally:
        desk.close(pane)


@pytest.mark.release_variants
@pytest.mark.parametrize("how", ["bundled", "raw"])
def test_persons_script_is_the_operator_at_a_terminal_and_over_ssh(desk, ssh, how):
    pane = desk.terminal()
    assert desk.who_through(pane, "{}", how) == OPERATOR
    source = shlex.quote(desk.host.env["PYTHONPATH"])
    assert desk.who_through(pane, f"{ssh} -t 127.0.0.1 PYTHONPATH={source} {{}}", how) == OPERATOR
