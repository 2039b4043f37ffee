"""Reserve loopback ports before a server listens on them."""

import socket


def held_port(port: int = 0) -> socket.socket:
    """Return a socket that is bound to `port`, or to a free loopback port, but is not listening.

    Until the caller closes it, the system assigns the port to no other process and refuses connections to it. On Linux,
    a server can still bind the port explicitly with SO_REUSEADDR.
    """
    holder = socket.socket()
    holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    try:
        holder.bind(("127.0.0.1", port))
    except BaseException:
        holder.close()
        raise
    return holder
