"""Unsigned items for the rendezvous, and loopback servers that misbehave on request."""

import contextlib
import hashlib
import http.server
import json
import ssl
import sys
import threading

DIGEST = hashlib.sha256(b"payload").hexdigest()
SMALL_STORE = (
    "from fleettrio.bridge.rendezvous.store import open_store; "
    "open_store.__wrapped__.__kwdefaults__['capacity'] = 1_000_000"
)


def rendezvous_with(setup):
    """Return a `program` for `RendezvousProcess` that first runs the statements in `setup`."""
    return [sys.executable, "-c", f"{setup}; import runpy; runpy.run_module('fleettrio.bridge', run_name='__main__')"]


def item(transfer_id, alias="far/claude", **fields):
    return json.dumps({"transfer_id": transfer_id, "dest_alias": alias, "payload_sha256": DIGEST, **fields}).encode()


def receipt(stage, transfer_id, digest=DIGEST):
    return {"receipt": {"stage": stage, "transfer_id": transfer_id, "payload_sha256": digest}}


def response(body=b"", status=200, headers=""):
    """Return the bytes of an HTTP response. A dictionary is encoded as JSON."""
    body = json.dumps(body).encode() if isinstance(body, dict) else body
    return f"HTTP/1.0 {status} X\r\nContent-Length: {len(body)}\r\n{headers}\r\n".encode() + body


@contextlib.contextmanager
def scripted_server(respond, certificates=None):
    """Yield the port of a server that writes the chunks of `respond(request)` and then closes the connection."""

    class Handler(http.server.BaseHTTPRequestHandler):
        disable_nagle_algorithm = True

        def handle(self):
            with contextlib.suppress(OSError):  # clients hang up on bad responses
                self.raw_requestline = self.rfile.readline()
                if self.parse_request():
                    self.body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
                    self.wfile.writelines(respond(self))

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        if certificates:
            context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
            context.load_cert_chain(certificates / "server.pem", certificates / "server.key")
            server.socket = context.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            yield server.server_port
        finally:
            server.shutdown()
