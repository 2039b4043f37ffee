"""Start and stop a private RabbitMQ node and its port mapper (epmd).

The node listens only on loopback, has its own name and ports, and keeps its data, log, plugins file and cookie in one
directory. Processes are stopped by pid. All methods block. See `fleettrio.testing.broker_node` for administration.
"""

import contextlib
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Mapping
from pathlib import Path
from types import TracebackType
from typing import Self

from fleettrio._util.logfile import log_tail
from fleettrio._util.processes import descendants_of, suspend
from fleettrio.deploy.broker.installation import BrokerNodeError, find_installation
from fleettrio.deploy.broker.node import Node, answers_amqp
from fleettrio.testing import certificates
from fleettrio.testing.ports import held_port

__all__ = ("BrokerNodeError", "BrokerProcess")

START_LIMIT_S = 300.0
STOP_LIMIT_S = 90.0
_POLL_INTERVAL_S = 0.05


class BrokerProcess:
    """One RabbitMQ node and its port mapper.

    Ports and data survive repeated calls of `start()` and `stop()`. `close()` stops both processes.
    """

    def __init__(self, folder: Path, *, tls: bool = False, config: str = "", join: BrokerProcess | None = None) -> None:
        """Reserve ports and write the node's configuration, creating `folder` if necessary.

        `tls` adds a TLS listener on a second port. `config` is appended to `rabbitmq.conf`. With `join`, the node
        joins the cluster of that node, which must be started first, and shares its port mapper and cookie.
        """
        self.folder = folder.absolute()
        self.log_path = self.folder / "broker.log"
        programs, erlang = find_installation("", "")
        # Reserve the ports, so that no other process is assigned them while the node is down.
        self._reserved_ports = [held_port() for _ in range(4)]
        self.port, dist_port, epmd_port, self.tls_port = (port.getsockname()[1] for port in self._reserved_ports)
        if sys.platform != "linux":  # Other systems do not let the broker bind a reserved port.
            self._release_ports()
        self._node = Node(
            folder=str(self.folder),
            name=f"fleettrio-{self.port}@localhost",
            server_folder=programs,
            search_path=os.pathsep.join(filter(None, (erlang, os.environ.get("PATH", os.defpath)))),
            dist_port=dist_port,
            epmd_port=epmd_port if join is None else int(join.environment["ERL_EPMD_PORT"]),
        )
        self._server: subprocess.Popen[bytes] | None = None
        self._epmd: subprocess.Popen[bytes] | None = None
        self.folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        self.ca_file = self.folder / "tls" / "ca.pem"
        if tls:
            certificates.make_certificates(self.ca_file.parent, "localhost")
        self._owns_epmd = join is None
        if join is not None:
            shutil.copy(join.folder / ".erlang.cookie", self.folder)
            config += (
                "\ncluster_formation.peer_discovery_backend = classic_config"
                f"\ncluster_formation.classic_config.nodes.1 = {join.name}"
                f"\ncluster_formation.classic_config.nodes.2 = {self.name}"
            )
        self._write_files(tls, config)

    def _write_files(self, tls: bool, config: str) -> None:
        lines = [f"listeners.tcp.1 = 127.0.0.1:{self.port}", "log.file.level = info"]
        if tls:
            tls_dir = self.ca_file.parent
            lines += [
                f"listeners.ssl.1 = 127.0.0.1:{self.tls_port}",
                f"ssl_options.cacertfile = {self.ca_file}",
                f"ssl_options.certfile = {tls_dir / 'server.pem'}",
                f"ssl_options.keyfile = {tls_dir / 'server.key'}",
            ]
        self._node.write_files("\n".join([*lines, config, ""]))

    @property
    def name(self) -> str:
        """The Erlang node name."""
        return self._node.name

    def program(self, name: str) -> str:
        """Return the path of a RabbitMQ program such as `rabbitmqctl`. Run it with `environment`."""
        return f"{self._node.server_folder}/{name}"

    @property
    def environment(self) -> Mapping[str, str]:
        return self._node.environment

    # Lifecycle

    def __enter__(self) -> Self:
        try:
            self.start()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    @property
    def pid(self) -> int:
        if self._server is None:
            raise BrokerNodeError("the private broker is not running")
        return self._server.pid

    @property
    def is_running(self) -> bool:
        return self._server is not None

    def start(self) -> None:
        """Start the node and wait until it accepts connections."""
        if self._owns_epmd and self._epmd is None:
            self._epmd = self._node.start_epmd()
        self._server = self._node.start_server()
        self.wait_ready()

    def wait_ready(self, limit_s: float = START_LIMIT_S) -> None:
        """Wait until the node answers the AMQP greeting. Raises `BrokerNodeError` with the end of its log."""
        deadline = time.monotonic() + limit_s
        while not answers_amqp(self.port):
            if self._server is None or self._server.poll() is not None:
                raise BrokerNodeError(f"the private broker exited during start-up:\n{self._log_tail()}")
            if time.monotonic() > deadline:
                raise BrokerNodeError(f"the private broker did not start within {limit_s:g} s:\n{self._log_tail()}")
            time.sleep(_POLL_INTERVAL_S)

    def _log_tail(self) -> str:
        return log_tail(self.folder / "console.log", self.log_path)

    def stop(self) -> None:
        """Shut the node down cleanly, if it is running."""
        self._terminate(signal.SIGTERM)

    def kill(self) -> None:
        """Simulate a crash by sending SIGKILL to the node and its children."""
        self._terminate(signal.SIGKILL)

    def freeze(self) -> None:
        """Suspend the node until `thaw`. Its sockets stay open but do not respond."""
        suspend(self.pid)

    def thaw(self) -> None:
        os.kill(self.pid, signal.SIGCONT)

    def _terminate(self, signum: signal.Signals) -> None:
        server, self._server = self._server, None
        if server is None:
            return
        children = descendants_of(server.pid)
        if server.poll() is None:
            server.send_signal(signum)
            with contextlib.suppress(ProcessLookupError):
                server.send_signal(signal.SIGCONT)
        try:
            server.wait(STOP_LIMIT_S)
        except subprocess.TimeoutExpired:
            server.kill()
            server.wait()
        for child in children:
            with contextlib.suppress(ProcessLookupError):
                os.kill(child, signal.SIGKILL)

    def close(self) -> None:
        """Stop the node and its port mapper, and release the ports. The directory is kept."""
        self.stop()
        epmd, self._epmd = self._epmd, None
        if epmd is not None:
            epmd.kill()
            epmd.wait()
        self._release_ports()

    def _release_ports(self) -> None:
        for port in self._reserved_ports:
            port.close()
