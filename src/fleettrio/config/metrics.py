"""The `[metrics]` section and the syntax of its address."""

import ipaddress
import re

import msgspec

_ADDRESS = re.compile(
    r"(?:(?:\[(?P<ipv6>[^]]+)\]|(?P<host>[\w-]{1,63}(?:\.[\w-]{1,63})*\.?)):)?(?P<port>\d+)", re.ASCII
)
_FORMS = 'must be a port, HOST:PORT or [IPV6]:PORT, such as "127.0.0.1:9464", or "0.0.0.0:9464" for every interface'


class MetricsSection(msgspec.Struct, frozen=True):
    """`[metrics]`: the Prometheus endpoint. `fleettrio metrics` works without it."""

    listen: str | int = ""
    """The address at which the daemon serves `GET /metrics`: `HOST:PORT`, `[IPV6]:PORT`, or a port on `127.0.0.1`.

    If empty, the endpoint is off. It has neither authentication nor TLS.
    """

    def address(self) -> tuple[str, int] | None:
        """Return the host and port, or None if the endpoint is off. Raise `ValueError` if `listen` is invalid."""
        if not (text := str(self.listen).strip()):
            return None
        if not (match := _ADDRESS.fullmatch(text)):
            raise ValueError(_FORMS)
        if len(match["port"]) > 5 or not 0 < int(match["port"]) < 65_536:
            raise ValueError("the port must be between 1 and 65535")
        host = match["ipv6"] or match["host"] or "127.0.0.1"
        if match["ipv6"] or host.replace(".", "").isdecimal():  # the resolver would read `0` or `10.1` as an address
            try:
                ipaddress.ip_address(host)
            except ValueError:
                raise ValueError(f"{host!r} is not an IP address") from None
        return host, int(match["port"])


def metrics_problems(section: MetricsSection) -> list[str]:
    """Return the section's validation errors."""
    try:
        section.address()
    except ValueError as error:
        return [f"metrics.listen: {error}"]
    return []
