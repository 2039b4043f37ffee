"""TLS handshakes in memory."""

import ssl

import pytest


def handshake(client, folder, name="broker.example"):
    """Have the context `client` verify the server's certificate in `folder`."""
    server = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    server.load_cert_chain(folder / "server.pem", folder / "server.key")
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    dialler = client.wrap_bio(down, up, server_hostname=name)
    for side in (dialler, server.wrap_bio(up, down, server_side=True)):
        with pytest.raises(ssl.SSLWantReadError):
            side.do_handshake()
    dialler.do_handshake()
