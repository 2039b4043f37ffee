"""Connect to a host name that has several addresses, some of which may drop packets ("Happy Eyeballs", RFC 8305).

`socket.create_connection` gives each address the whole time limit. Trio and asyncio have their own implementations.
"""

import errno
import os
import selectors
import socket
import sys
import time
from typing import Any, cast

ATTEMPT_DELAY_S = 0.25
"""The head start that a connection attempt has over the one to the next address."""


def connect(host: str, port: int, timeout_s: float) -> socket.socket:
    """Return a blocking socket, with `timeout_s` as its timeout, to the first address of `host` that answers.

    Raises `TimeoutError` after `timeout_s`, or another `OSError` once every address has failed.
    """
    deadline = time.monotonic() + timeout_s
    waiting = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    delay_s = min(ATTEMPT_DELAY_S, timeout_s / (len(waiting) + 1))
    errors: list[OSError] = []
    with selectors.DefaultSelector() as attempts:
        try:
            while waiting or attempts.get_map():
                if (left_s := deadline - time.monotonic()) <= 0:
                    raise TimeoutError(errno.ETIMEDOUT, "timed out")
                try:
                    if waiting:
                        attempts.register(_start(*waiting.pop(0)), selectors.EVENT_WRITE)
                    for key, _ in attempts.select(min(delay_s, left_s) if waiting else left_s):
                        return _finish(cast(socket.socket, attempts.unregister(key.fileobj).fileobj), timeout_s)
                except OSError as error:
                    errors.append(error)
        finally:
            for key in attempts.get_map().values():
                cast(socket.socket, key.fileobj).close()
    # A refusal comes from the host itself, so it says more than a missing route to another of its addresses.
    raise next((error for error in errors if isinstance(error, ConnectionRefusedError)), errors[0])


def no_route_fix(number: int | None) -> str:
    """Return the advice for the error `number` if it means that there is no route, or an empty string."""
    if number not in (errno.EHOSTUNREACH, errno.ENETUNREACH):
        return ""
    fix = "check that both machines are switched on and on the same network or VPN"
    if sys.platform == "darwin" and number == errno.EHOSTUNREACH:  # also how macOS denies access to a service
        fix += "; if so, allow Python in System Settings > Privacy & Security > Local Network"
    return fix


def _start(family: int, kind: int, protocol: int, _name: str, address: Any) -> socket.socket:
    attempt = socket.socket(family, kind, protocol)
    attempt.setblocking(False)
    if (code := attempt.connect_ex(address)) != errno.EINPROGRESS:
        _check(attempt, code)
    return attempt


def _finish(attempt: socket.socket, timeout_s: float) -> socket.socket:
    _check(attempt, attempt.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR))
    attempt.settimeout(timeout_s)
    return attempt


def _check(attempt: socket.socket, code: int) -> None:
    if code:
        attempt.close()
        raise OSError(code, os.strerror(code))
