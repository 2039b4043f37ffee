"""The help entry for `fleettrio mcp`. To start faster, `fleettrio.__main__` runs the shim without this module."""

import click

from fleettrio.integrations.mcp_shim import main


@click.command(epilog="\b\nExample:\n  claude mcp add --scope user fleet -- fleettrio mcp")
@click.option(
    "--names",
    type=click.Choice(["compat", "seed4"]),  # `seed4` is the older spelling, still found in harness settings
    metavar="compat",
    help="Also provide the compatibility tools msg_send, inbox_read, inbox_ack and session_wake.",
)
def mcp(names: str | None) -> int:
    """Run the MCP server on standard input and output.

    Configure your MCP client to start this command. It forwards tool calls to the daemon and reconnects if the daemon
    restarts.

    It acts as the agent whose session starts it. For any other client, run `fleettrio attach --name NAME`, and give
    this command the FLEETTRIO_TOKEN that it prints.
    """
    return main(["--names", names] if names else [])
