"""`fleettrio-bridge rendezvous`: run the server that couriers dial."""

import os
import re
from pathlib import Path

import click

from fleettrio._util.usertext import strip_invisible
from fleettrio.cli.common.lifetime import until_stopped
from fleettrio.cli.common.output import note
from fleettrio.config.addresses import is_loopback

_PREFIX_VARIABLE = "FLEETTRIO_RENDEZVOUS_PREFIX"
_PEM_FILE = click.Path(exists=True, dir_okay=False, path_type=Path)


def _parse_address(_ctx: click.Context, _param: click.Parameter, value: str) -> tuple[str, int]:
    match = re.fullmatch(r"(?:([\w.-]+)|\[([\w:.%]+)\]):(\d{1,5})", value, re.ASCII)
    if match is None or int(match[3]) > 65_535:
        raise click.BadParameter("use HOST:PORT, such as 0.0.0.0:8750 or [::1]:8750")
    return match[1] or match[2], int(match[3])


def _parse_prefix(_ctx: click.Context, _param: click.Parameter, value: str | None) -> str:
    """Refuse an empty prefix, which usually means that a script failed to read the secret."""
    prefix = os.environ.get(_PREFIX_VARIABLE) if value is None else value
    prefix = prefix and strip_invisible(prefix)  # `$(cat FILE)` keeps a carriage return and a byte order mark
    if prefix is not None and not re.fullmatch(r"/?[\w-]{1,200}/?", prefix, re.ASCII):
        message = "use 1 to 200 letters, digits, - or _, such as the output of `openssl rand -hex 16`"
        raise click.BadParameter(message, param_hint=_PREFIX_VARIABLE if value is None else None)
    return (prefix or "").strip("/")


@click.command(
    epilog=f"\b\nExample:\n  export {_PREFIX_VARIABLE}=$(cat prefix.txt)\n"
    "  fleettrio-bridge rendezvous --listen 0.0.0.0:8750 --store relay.db \\\n    --cert cert.pem --key key.pem"
)
@click.option(
    "--listen",
    "address",
    metavar="HOST:PORT",
    default="127.0.0.1:8750",
    show_default=True,
    callback=_parse_address,
    help="Address to listen on. Port 0 selects a free port.",
)
@click.option(
    "--store", required=True, type=click.Path(dir_okay=False, path_type=Path), help="SQLite file, created if missing."
)
@click.option(
    "--prefix",
    metavar="SECRET",
    callback=_parse_prefix,
    help=f"Serve only below /SECRET. Set {_PREFIX_VARIABLE} instead to keep it out of the process list.",
)
@click.option("--cert", type=_PEM_FILE, help="TLS certificate chain in PEM format.")
@click.option("--key", type=_PEM_FILE, help="Private key of the certificate.")
def rendezvous(address: tuple[str, int], store: Path, prefix: str, cert: Path | None, key: Path | None) -> None:
    """Run a server that holds envelopes for couriers.

    Prints its URL, without the prefix, once it is listening. Anyone who knows the full URL can discard messages
    and read all that is not encrypted end to end, but cannot forge them.
    """
    if bool(cert) != bool(key):
        raise click.UsageError("--cert and --key must be used together")
    from fleettrio._util.httpserver import listen, serve
    from fleettrio.bridge.rendezvous.app import make_app
    from fleettrio.bridge.rendezvous.server import bounded_connections, load_certificate
    from fleettrio.bridge.rendezvous.store import open_store

    host, port = address
    tls = load_certificate(cert, key) if cert and key else None
    hint = "choose another address with --listen"
    with until_stopped(), listen(host, port, hint=hint) as listener, open_store(store) as queues:
        if not is_loopback(host) and not tls:
            note("warning: couriers require HTTPS; pass --cert and --key, or run behind a TLS proxy")
        if not is_loopback(host) and not prefix:
            note(f"warning: anyone who can connect can fetch and discard messages; set {_PREFIX_VARIABLE}")
        name = f"[{host}]" if ":" in host else host
        print(f"listening on {'https' if tls else 'http'}://{name}:{listener.getsockname()[1]}", flush=True)
        serve(make_app(queues, prefix), listener, bounded_connections(tls))
