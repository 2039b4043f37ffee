"""Throw-away TLS certificates for a private broker or rendezvous."""

import datetime as dt
import tempfile
from pathlib import Path

from fleettrio.deploy.broker.settings import BrokerFiles
from fleettrio.identity.private_files import write_private

__all__ = ("make_certificates",)


def make_certificates(folder: Path, host: str) -> None:
    """Write a CA certificate `ca.pem`, and a `server.pem` and `server.key` that are valid only for `host`."""
    from fleettrio.deploy.broker.certificates import ensure_certificates  # slow to import, and few callers need TLS

    with tempfile.TemporaryDirectory() as scratch:
        issued = BrokerFiles(Path(scratch))
        ensure_certificates(issued, [host], dt.datetime.now(dt.UTC))
        certificate, end, key = issued.server_file.read_bytes().partition(b"-----END CERTIFICATE-----\n")
        files = {"ca.pem": issued.ca_file.read_bytes(), "server.pem": certificate + end, "server.key": key}
    for name, pem in files.items():
        write_private(folder / name, pem, replace=True)
