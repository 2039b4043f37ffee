"""A private rendezvous process on loopback, with TLS and a secret prefix."""

import secrets
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Self

from fleettrio.errors import FleetTrioError
from fleettrio.testing.certificates import make_certificates
from fleettrio.testing.hosts import clean_environment

__all__ = ("BRIDGE", "RendezvousProcess")

BRIDGE = (sys.executable, "-m", "fleettrio.bridge")


class RendezvousProcess:
    """Runs during a `with` block, with its files in `folder`. Couriers need `url` and `ca_file`."""

    process: subprocess.Popen[bytes]

    def __init__(self, folder: Path, *, host: str = "localhost", program: Sequence[str] = BRIDGE) -> None:
        make_certificates(folder, host)
        self.folder = folder
        self.ca_file = folder / "ca.pem"
        self.log = folder / "rendezvous.log"
        self.prefix = secrets.token_hex(16)
        self.port = 0
        self._host = host
        self._program = program

    @property
    def url(self) -> str:
        return f"https://{self._host}:{self.port}/{self.prefix}"

    def start(self) -> None:
        """Start the process and wait until it listens. A restart keeps the URL and the store."""
        files = {"store": "store.db", "cert": "server.pem", "key": "server.key"}
        options = [f"--{option}={self.folder / name}" for option, name in files.items()]
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(
                [*self._program, "rendezvous", f"--listen=127.0.0.1:{self.port}", *options],
                env={**clean_environment(), "FLEETTRIO_RENDEZVOUS_PREFIX": self.prefix},
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=log,
            )
        try:
            assert self.process.stdout is not None
            if not (line := self.process.stdout.readline()):
                raise FleetTrioError(f"the rendezvous did not start: {self.log.read_text()}")
            self.port = int(line.rpartition(b":")[2])
        except BaseException:
            self.kill()
            raise

    def kill(self) -> None:
        with self.process:
            self.process.kill()

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_error: object) -> None:
        self.kill()
