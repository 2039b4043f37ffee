"""Run the programs of a RabbitMQ node that shares nothing with the system's RabbitMQ service.

The node keeps its configuration, data, logs and cookie in one folder, and has its own port mapper (epmd). The port
mapper and Erlang distribution listen only on loopback. Programs read the cookie from its file and expressions from
standard input or a private file, so no secret appears on a command line.
"""

from __future__ import annotations

import os
import secrets
import shlex
import shutil
import socket
import subprocess
import time
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec

from fleettrio.deploy.broker.installation import BrokerNodeError, install_command
from fleettrio.identity.private_files import write_private

if TYPE_CHECKING:
    import ssl

_LOOPBACK_ONLY = "-start_epmd false -kernel inet_dist_use_interface {127,0,0,1}"
_LOAD_IN_BATCHES = (
    "-eval 'catch [begin code:add_patha(Folder), code:ensure_modules_loaded("
    '[list_to_atom(filename:rootname(File)) || File <- filelib:wildcard("*.beam", Folder)]) end'
    ' || init:get_argument(boot) == {ok, [["start_sasl"]]}, list_to_integer(erlang:system_info(otp_release)) < 26,'
    " Library <- [stdlib, kernel, compiler, ssl, inets, xmerl, mnesia, sasl, tools, public_key, syntax_tools, ranch,"
    " ra, osiris, observer_cli, cuttlefish, rabbitmq_prelaunch, rabbit_common, rabbit],"
    " Folder <- [code:lib_dir(Library, ebin)], is_list(Folder)]'"
)
"""Load the server's largest libraries whole, which saves a third of its start-up.

RabbitMQ loads all their modules anyway, but one by one, and before version 26 Erlang searches some 70 folders for each.
Only the server boots from `start_sasl`.
"""
_WORKING_DIRECTORY = "/proc/self/cwd"
_CONNECT_LIMIT_S = 10.0
_RETRY_DELAY_S = 0.2


class Node(msgspec.Struct, frozen=True, kw_only=True):
    """The location of one node and of its programs."""

    folder: str
    name: str
    server_folder: str
    search_path: str
    """The PATH on which Erlang is found."""
    dist_port: int
    epmd_port: int

    @property
    def environment(self) -> dict[str, str]:
        """The environment in which RabbitMQ's programs address this node.

        It inherits nothing from the caller, and overrides every file that RabbitMQ would look for in /etc/rabbitmq.
        """
        folder = self.folder
        # RabbitMQ 3.10 passes its data folder to `df` unquoted. The node's working directory is an alias for it.
        needs_alias = shlex.quote(folder) != folder and os.path.isdir(_WORKING_DIRECTORY)
        return {
            "PATH": f"{self.server_folder}:{self.search_path}",
            "HOME": folder,
            "LANG": "C.UTF-8",
            # These also apply to the short-lived nodes that RabbitMQ starts.
            "ERL_AFLAGS": f"{_LOOPBACK_ONLY} {_LOAD_IN_BATCHES}",
            "ERL_EPMD_ADDRESS": "127.0.0.1",
            "ERL_EPMD_PORT": str(self.epmd_port),
            "RABBITMQ_NODENAME": self.name,
            "RABBITMQ_DIST_PORT": str(self.dist_port),
            "RABBITMQ_MNESIA_BASE": f"{_WORKING_DIRECTORY if needs_alias else folder}/data",
            "RABBITMQ_LOG_BASE": folder,
            "RABBITMQ_LOGS": f"{folder}/broker.log",
            "RABBITMQ_CONFIG_FILE": f"{folder}/rabbitmq.conf",
            "RABBITMQ_CONFIG_FILES": os.devnull,  # a pattern, which the folder's name could break; no conf.d is read
            "RABBITMQ_MOTD_FILE": f"{folder}/motd",
            "RABBITMQ_ADVANCED_CONFIG_FILE": f"{folder}/advanced.config",
            "RABBITMQ_CONF_ENV_FILE": f"{folder}/rabbitmq-env.conf",
            "RABBITMQ_ENABLED_PLUGINS_FILE": f"{folder}/enabled_plugins",
            # This makes the start script exec the Erlang VM, so there is only one pid to track.
            "RUNNING_UNDER_SYSTEMD": "true",
        }

    def write_files(self, config: str) -> None:
        """Write `config` as `rabbitmq.conf`, disable all plugins, and create the cookie if it is missing."""
        folder = Path(self.folder)
        for name, text in (("rabbitmq.conf", config), ("enabled_plugins", "[].\n"), ("rabbitmq-env.conf", "")):
            write_private(folder / name, text.encode(), replace=True)
        write_private(folder / ".erlang.cookie", secrets.token_hex(32).encode(), replace=False)

    def start_epmd(self) -> subprocess.Popen[bytes]:
        return self._spawn(["epmd", "-address", "127.0.0.1", "-port", str(self.epmd_port)])

    def start_server(self) -> subprocess.Popen[bytes]:
        return self._spawn([f"{self.server_folder}/rabbitmq-server"])

    def _spawn(self, command: list[str]) -> subprocess.Popen[bytes]:
        with open(f"{self.folder}/console.log", "ab") as console:
            try:
                # Use a new session, so that Ctrl-C does not stop the broker before its clients.
                return subprocess.Popen(
                    command,
                    env=self.environment,
                    cwd=self.folder,
                    stdin=subprocess.DEVNULL,
                    stdout=console,
                    stderr=console,
                    start_new_session=True,
                    umask=0o077,
                )
            except OSError as error:
                raise BrokerNodeError(f"cannot run {command[0]}: {error.strerror}", hint=install_command()) from error

    def rabbitmqctl(self, *arguments: str, limit_s: float) -> str:
        """Run `rabbitmqctl` against this node and return its output. This takes about a second."""
        command = [f"{self.server_folder}/rabbitmqctl", "--quiet", "--node", self.name, *arguments]
        return self._run(command, "", limit_s)

    def evaluate(self, expression: str, *, limit_s: float) -> str:
        """Evaluate an Erlang expression on the node and return the printed result.

        Uses `erl_call`, which takes milliseconds, and falls back to `rabbitmqctl`.
        """
        deadline = time.monotonic() + _CONNECT_LIMIT_S
        while shutil.which("erl_call", path=self.search_path) and time.monotonic() < deadline:
            # The node refuses a caller that has the name of another one.
            command = ["erl_call", "-h", f"fleettrio-{secrets.token_hex(6)}", "-name", self.name, "-e"]
            try:
                return self._run(command, f"{expression}\n", limit_s)
            except BrokerNodeError as error:
                # A node may refuse Erlang handshakes for a while even though it serves AMQP clients. Nothing was
                # evaluated, so it is safe to retry.
                if "failed to connect" not in str(error):
                    raise
                time.sleep(_RETRY_DELAY_S)
        script = Path(self.folder, f"eval-{secrets.token_hex(6)}.erl")  # `rabbitmqctl eval` 4.2 hangs on a pipe
        write_private(script, expression.encode(), replace=True)
        try:
            return self.rabbitmqctl("eval_file", script.name, limit_s=limit_s)
        finally:
            script.unlink()

    def run_erlang(self, script: str, *options: str, limit_s: float) -> str:
        """Run `script` in a VM that has the name of this node but opens no port, and return its output."""
        offline = ("-noshell", "-sname", self.name, "-dist_listen", "false", "-env", "ERL_CRASH_DUMP_SECONDS", "0")
        return self._run(["erl", *offline, *options, "-eval", script.strip()], "", limit_s)

    def _run(self, command: list[str], stdin: str, limit_s: float) -> str:
        program, hint = Path(command[0]).name, f"see {self.folder}/broker.log"
        try:
            result = subprocess.run(
                command,
                input=stdin,
                env=self.environment,
                cwd=self.folder,
                capture_output=True,
                encoding="utf-8",
                errors="replace",
                timeout=limit_s,
                check=False,
            )
        except subprocess.TimeoutExpired as error:
            raise BrokerNodeError(f"{program} timed out after {limit_s:.0f} s", hint=hint) from error
        except OSError as error:
            raise BrokerNodeError(f"cannot run {program}: {error.strerror}", hint=install_command()) from error
        output = result.stdout.strip()
        if result.returncode != 0 or output.startswith("{error"):
            raise BrokerNodeError(f"{program} failed: {output or result.stderr.strip()}", hint=hint)
        return output


def binary(value: str) -> str:
    """Format `value` as an Erlang binary."""
    return f"<<{','.join(str(byte) for byte in value.encode())}>>"


def answers_amqp(port: int, tls: ssl.SSLContext | None = None) -> bool:
    """Return whether a broker answers the AMQP greeting. RabbitMQ opens its port only when it is fully started."""
    try:
        with (
            socket.create_connection(("127.0.0.1", port), timeout=2.0) as plain,
            tls.wrap_socket(plain, server_hostname="localhost") if tls else plain as connection,
        ):
            connection.sendall(b"AMQP\x00\x00\x09\x01")
            return connection.recv(1) == b"\x01"
    except OSError:
        return False
