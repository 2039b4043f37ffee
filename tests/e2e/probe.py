"""Examine the test's broker from a simulated machine: `probe.py ports HOST` or `probe.py guest HOST PORT`."""

import errno
import socket
import ssl
import sys

from pamqp import commands, frame, header


def open_ports(host: str) -> list[int]:
    """Return the TCP ports of `host` that accept a connection."""
    address = socket.gethostbyname(host)
    found = []
    connection = socket.socket()
    for port in range(1, 65_536):
        error = connection.connect_ex((address, port))
        if error != errno.ECONNREFUSED:  # on Linux, a refused socket can connect again
            assert not error, errno.errorcode[error]
            found.append(port)
            connection.close()
            connection = socket.socket()
    connection.close()
    return found


def log_in_as_guest(host: str, port: int) -> str:
    """Try RabbitMQ's default login over TLS, and return the broker's response with its reply code."""
    context = ssl.create_default_context()
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    with context.wrap_socket(socket.create_connection((host, port))) as connection, connection.makefile("rb") as stream:

        def call(request):
            connection.sendall(frame.marshal(request, 0))
            start = stream.read(7)
            return frame.unmarshal(start + stream.read(int.from_bytes(start[3:]) + 1))[2]

        call(header.ProtocolHeader())
        properties = {"capabilities": {"authentication_failure_close": True}}
        response = call(commands.Connection.StartOk(properties, response="\0guest\0guest"))
    return f"{response.name} {getattr(response, 'reply_code', '')}"


if __name__ == "__main__":
    if sys.argv[1] == "ports":
        sys.stdout.write(f"{open_ports(sys.argv[2])}\n")
    else:
        sys.stdout.write(f"{log_in_as_guest(sys.argv[2], int(sys.argv[3]))}\n")
