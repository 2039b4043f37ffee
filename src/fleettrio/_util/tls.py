"""Decide whom a TLS client trusts: that of the broker, of the bridge's rendezvous and of webhooks."""

import ssl

lazy import httpcore2


def client_context(ca_file: str = "") -> ssl.SSLContext:
    """Create a context that verifies certificates and host names. Raise `OSError` if a CA file cannot be used.

    It trusts `ca_file`, or else `SSL_CERT_FILE`, `SSL_CERT_DIR` or the system's store, whichever comes first.
    """
    if ca_file:
        return ssl.create_default_context(cafile=ca_file)
    # `ssl` knows only the paths that it was built with. This also asks the macOS keychain, through truststore, and
    # knows where each Linux keeps its store. On Linux, truststore itself is not strict, and leaks in each handshake.
    return httpcore2.default_ssl_context()
