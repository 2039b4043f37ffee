"""The HTTP proxy that the environment selects."""

import contextlib
import urllib.request

import httpx2

from fleettrio.config.addresses import is_loopback
from fleettrio.config.uris import standard_uri
from fleettrio.errors import ConfigError


def proxy_for(url: httpx2.URL, *schemes: str) -> httpx2.Proxy | None:
    """Return the proxy of the first of `schemes` that has one. Loopback addresses never use a proxy."""
    address = next(filter(None, map(urllib.request.getproxies().get, schemes)), "")
    if not address or is_loopback(url.host) or urllib.request.proxy_bypass(url.netloc.decode()):
        return None
    with contextlib.suppress(httpx2.InvalidURL, ValueError):
        proxy = httpx2.Proxy(standard_uri(address if "://" in address else f"http://{address}"))
        if proxy.url.scheme in ("http", "https") and proxy.url.host.encode("idna"):
            return proxy
    raise ConfigError(["the proxy is not an http or https URL"], hint="set HTTPS_PROXY to http://HOST:PORT")
