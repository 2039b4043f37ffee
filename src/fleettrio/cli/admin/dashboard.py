"""`fleettrio dashboard`: serve the web dashboard on loopback."""

import os
import secrets

import click

from fleettrio.cli.common.connect import TOKEN_VARIABLE
from fleettrio.cli.common.operator import require_operator
from fleettrio.cli.common.output import note
from fleettrio.config.paths import resolve_paths

_ADDRESS = "127.0.0.1"


@click.command(epilog="\b\nExamples:\n  fleettrio dashboard\n  fleettrio dashboard --port 0")
@click.option(
    "--port", type=click.IntRange(0, 65_535), default=8760, show_default=True, help="Port on loopback; 0 selects one."
)
def dashboard(port: int) -> None:
    """Watch and control the fleet in a web browser.

    Prints a link and runs until interrupted. The link contains a token that is valid until then, and anyone with it
    acts as this host's operator. To use it from another machine, forward the port with `ssh -L`.

    Only the operator can start the dashboard.
    """
    from fleettrio._util.httpserver import listen, serve
    from fleettrio.cli.common.lifetime import until_stopped
    from fleettrio.dashboard.app import make_app
    from fleettrio.dashboard.daemon import Daemon

    paths = resolve_paths(os.environ)
    require_operator(paths)
    token = secrets.token_urlsafe(24)
    app = make_app(Daemon(paths.socket, os.environ.get(TOKEN_VARIABLE, "")), token)
    with until_stopped(), listen(_ADDRESS, port, hint="choose another with --port, or --port 0") as listener:
        print(f"http://{_ADDRESS}:{listener.getsockname()[1]}/#token={token}", flush=True)
        note("open this link in a browser; press Ctrl-C to stop")
        serve(app, listener)
