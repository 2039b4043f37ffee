"""Throw-away TLS certificates for a private broker or rendezvous."""

from __future__ import annotations

from pathlib import Path

from fleettrio.identity.private_files import write_private

__all__ = ("make_certificates",)


def make_certificates(folder: Path, host: str) -> None:
    """Write a CA certificate `ca.pem`, and a `server.pem` and `server.key` that are valid only for `host`."""
    import trustme  # slow to import, and most callers of this package need no TLS

    authority = trustme.CA()
    server = authority.issue_cert(host)
    files = {
        "ca.pem": authority.cert_pem,
        "server.pem": server.cert_chain_pems[0],
        "server.key": server.private_key_pem,
    }
    for name, pem in files.items():
        write_private(folder / name, pem.bytes(), replace=True)
