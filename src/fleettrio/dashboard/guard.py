"""Admit only the operator's own page, and add the security headers to every response.

1. `Host` must name loopback, which defeats DNS rebinding. Any port is accepted, so that an SSH tunnel works.
2. `Origin` must match `Host` if it is present, and a POST must have one.
3. Everything below `/api/` needs the token, as a bearer credential. A cookie would also reach other local ports.
"""

import hmac
import re

import msgspec
from starlette.datastructures import Headers, MutableHeaders
from starlette.responses import Response
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from fleettrio.dashboard.daemon import Problem

_LOOPBACK_HOST = re.compile(r"(?:127\.0\.0\.1|localhost|\[::1\])(?::[0-9]{1,5})?", re.IGNORECASE)
_USE_THE_LINK = "open the link that `fleettrio dashboard` printed"
_POLICY = (
    "default-src 'none'",
    *(f"{kind}-src 'self'" for kind in ("script", "style", "img", "connect")),
    *(f"{directive} 'none'" for directive in ("base-uri", "form-action", "frame-ancestors", "trusted-types")),
    "require-trusted-types-for 'script'",
)
_HEADERS = {
    "content-security-policy": "; ".join(_POLICY),
    "cache-control": "no-store",
    "cross-origin-opener-policy": "same-origin",
    "cross-origin-resource-policy": "same-origin",
    "referrer-policy": "same-origin",  # with `no-referrer`, browsers may send `Origin: null`
    "x-content-type-options": "nosniff",
    "x-dns-prefetch-control": "off",  # a link in a message must not cause a look-up before it is clicked
}


def json_response(content: object, status: int = 200) -> Response:
    return Response(msgspec.json.encode(content), status, media_type="application/json")


class Guard:
    """ASGI middleware that applies the rules above."""

    def __init__(self, app: ASGIApp, token: str) -> None:
        self._app = app
        self._credential = f"Bearer {token}".encode()

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        async def send_with_headers(message: Message) -> None:
            if message["type"] == "http.response.start":
                MutableHeaders(scope=message).update(_HEADERS)
            await send(message)

        await (self._refusal(scope) or self._app)(scope, receive, send_with_headers)

    def _refusal(self, scope: Scope) -> Response | None:
        headers = Headers(scope=scope)
        host, origin = headers.get("host", ""), headers.get("origin")
        if not _LOOPBACK_HOST.fullmatch(host):
            return json_response(Problem("bad-host", "the dashboard is served only as localhost", _USE_THE_LINK), 403)
        if origin != f"http://{host}" and (origin is not None or scope["method"] not in ("GET", "HEAD")):
            return json_response(Problem("bad-origin", "the request is not from the dashboard", _USE_THE_LINK), 403)
        credential = headers.get("authorization", "").encode("latin-1")
        if scope["path"].startswith("/api/") and not hmac.compare_digest(credential, self._credential):
            response = json_response(Problem("bad-token", "the access token is missing or old", _USE_THE_LINK), 401)
            response.headers["www-authenticate"] = "Bearer"
            return response
        return None
