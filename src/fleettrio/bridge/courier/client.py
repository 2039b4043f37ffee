"""The HTTP client of a rendezvous, which it does not trust.

The URL's path is a secret. Errors name only the host, and never quote a response, which could repeat the path.
"""

import contextlib
import http.client
import signal
import ssl
import urllib.parse
from collections.abc import Iterator, Mapping, Sequence
from http import HTTPStatus

import httpx2
import msgspec

from fleettrio import __version__
from fleettrio._util.httpclient import open_transport, os_error_behind
from fleettrio._util.tls import client_context
from fleettrio.bridge.amq.root import TRANSPORT_ACCEPTED
from fleettrio.bridge.envelope import Envelope, encode
from fleettrio.bridge.receipts import Receipt
from fleettrio.bridge.refusals import HINTS
from fleettrio.bridge.rendezvous import protocol
from fleettrio.config.proxies import proxy_for
from fleettrio.errors import ConfigError, FleetTrioError

_HEADERS = {"Accept-Encoding": "identity", "User-Agent": f"fleettrio-bridge/{__version__}"}
_STATUS_REASONS = {
    **dict.fromkeys(range(300, 400), "redirect"),
    **dict.fromkeys((400, 409, 413, 422), "rejected"),
    404: "not-found",
    405: "unsupported",
    503: "busy",
    507: "store-full",
}
_HINTS = {
    "unreachable": "check the network, and that the rendezvous is running",
    "timeout": "check the network, and that the rendezvous is running",
    "certificate": "check the host name, or set `ca_file` in bridge.toml to the issuer's certificate",
    "proxy": "check HTTPS_PROXY and NO_PROXY",
    "redirect": "redirects are not followed; set `rendezvous` in bridge.toml to the final URL",
    "not-found": "check `rendezvous` in bridge.toml, including its secret prefix",
    "rejected": "check the limits of the rendezvous and of any proxy in front of it",
    "unsupported": "check that any proxy in front of the rendezvous allows the request's method",
    "busy": "try again later; if it persists, check the rendezvous and any proxy in front of it",
    "store-full": "free disk space on the rendezvous, let the destinations poll, "
    "or run `fleettrio-bridge purge HOST/HANDLE`",
    "quota": HINTS["quota"],
    "status": "check the log of the rendezvous",
    "bad-response": "check that `rendezvous` in bridge.toml is the URL of a rendezvous",
}


class RendezvousError(FleetTrioError):
    """A request failed, possibly after taking effect. `rejected` and `quota` concern only its envelopes."""

    def __init__(self, reason: str, message: str) -> None:
        super().__init__(message, hint=_HINTS[reason])
        self.reason = reason


class _DeadlinePassed(BaseException):
    """Interrupts a request. It is not an `Exception`, so that no library swallows it."""


class Client:
    """Makes one request at a time, on the main thread. Requests raise `RendezvousError` and are safe to repeat.

    It uses the bare transport of httpx2, which has no redirects, cookies or request log.
    """

    def __init__(self, url: str, ca_file: str = "", *, timeout_s: float = protocol.TIMEOUT_S) -> None:
        try:
            self._url = httpx2.URL(url)
            self._url.raw_host.decode().encode("idna")  # the resolver's check of label lengths
        except httpx2.InvalidURL, ValueError:
            raise ConfigError(["the rendezvous URL is invalid"], hint=_HINTS["not-found"]) from None
        self.address = self._url.netloc.decode()
        self.batch_size = 1
        """The most envelopes or ACKs for the next request, according to the previous response."""
        self._timeout_s = timeout_s
        self._proxy = proxy_for(self._url, "https", "all")
        self._tls = _tls_context(ca_file)
        self._transport: httpx2.HTTPTransport | None = None

    def close(self) -> None:
        """Close the connection. The next request opens another."""
        if self._transport is not None:
            self._transport.close()
            self._transport = None

    def push(self, envelopes: Sequence[Envelope]) -> None:
        expected = [protocol.Receipt(TRANSPORT_ACCEPTED, each.transfer_id, each.payload_sha256) for each in envelopes]
        self._post("", b"\n".join(map(encode, envelopes)), expected)

    def poll(self, alias: str, courier: str, refused: Sequence[str] = ()) -> list[memoryview]:
        """Report the fingerprints of the `refused` items of the last batch, and return the next batch unchecked."""
        url = self._endpoint("").copy_merge_params({"dest_alias": alias, "limit": protocol.MAX_BATCH})
        headers = {protocol.COURIER_HEADER: courier, protocol.REFUSED_HEADER: " ".join(refused)}
        body = self._request("GET", url, headers, None, protocol.MAX_BODY_BYTES)
        try:
            return protocol.split_batch(body)
        except ValueError as error:
            raise self._error("bad-response", f"invalid response: {error}") from None

    def acknowledge(self, committed: Sequence[Receipt]) -> None:
        receipts = [protocol.Receipt(each.stage, each.transfer_id, each.payload_sha256) for each in committed]
        path = f"/{urllib.parse.quote(receipts[0].transfer_id, safe='')}/ack"
        self._post(path, b"\n".join(map(protocol.format_receipt, receipts)), receipts)

    def purge(self, alias: str) -> protocol.Purged:
        url = self._endpoint("").copy_merge_params({"dest_alias": alias})
        body = self._request("DELETE", url, {}, None, protocol.MAX_RECEIPT_BYTES)
        try:
            return msgspec.json.decode(body, type=protocol.Purged)
        except ValueError, RecursionError:
            raise self._error("bad-response", "the response is not the result of a purge") from None

    def _post(self, path: str, content: bytes, expected: list[protocol.Receipt]) -> None:
        is_batch = len(expected) > 1
        headers = {
            "Content-Type": protocol.JSON_LINES if is_batch else protocol.JSON,
            "Content-Length": str(len(content)),
        }
        body = self._request("POST", self._endpoint(path), headers, content, protocol.MAX_RECEIPT_BYTES)
        try:
            receipts = [protocol.parse_receipt(line) for line in (body.splitlines() if is_batch else [body])]
        except ValueError:
            raise self._error("bad-response", "the response is not a receipt") from None
        if [
            protocol.Receipt(each.stage, each.transfer_id, each.payload_sha256.lower()) for each in receipts
        ] != expected:
            raise self._error("bad-response", "the receipt has the wrong stage, transfer id or digest")

    def _endpoint(self, path: str) -> httpx2.URL:
        prefix = self._url.raw_path.decode().partition("?")[0].rstrip("/")
        return self._url.copy_with(path=prefix + protocol.TRANSFERS + path)

    def _request(
        self, method: str, url: httpx2.URL, headers: Mapping[str, str], content: bytes | None, limit: int
    ) -> bytearray:
        stream = None if content is None else self._upload(content)
        request = httpx2.Request(method, url, headers={**_HEADERS, **headers}, content=stream)
        if self._transport is None:
            self._transport = open_transport(self._tls, self._proxy, self._timeout_s)
        try:
            with self._deadline(), contextlib.closing(self._transport.handle_request(request)) as response:
                takes_batches = protocol.JSON_LINES in response.headers.get("Accept-Post", "")
                self.batch_size = protocol.MAX_BATCH if takes_batches else 1
                return self._download(response, limit)
        except (_DeadlinePassed, httpx2.TransportError, OSError) as error:
            self.close()
            raise self._error(*self._explain(error)) from None

    def _upload(self, content: bytes) -> Iterator[bytes]:
        for start in range(0, len(content), protocol.PROGRESS_BYTES):
            self._restart_deadline()
            yield content[start : start + protocol.PROGRESS_BYTES]

    def _download(self, response: httpx2.Response, limit: int) -> bytearray:
        if not response.is_success:
            status = response.status_code
            description = f"HTTP {status} {http.client.responses.get(status, '')}".strip()
            is_quota = status == HTTPStatus.INSUFFICIENT_STORAGE and protocol.QUOTA_HEADER in response.headers
            raise self._error("quota" if is_quota else _STATUS_REASONS.get(status, "status"), description)
        if response.headers.get("Content-Encoding", "identity").lower() != "identity":
            raise self._error("bad-response", "the response is compressed")
        body = bytearray()
        for chunk in response.iter_raw(min(limit + 1, protocol.PROGRESS_BYTES)):
            if len(body) + len(chunk) > limit:
                raise self._error("bad-response", f"the response is larger than {limit} bytes")
            body += chunk
            self._restart_deadline()
        return body

    @contextlib.contextmanager
    def _deadline(self) -> Iterator[None]:
        """Limit a request with SIGALRM. The timeouts of httpx2 restart with every byte, so a trickle defeats them."""

        def interrupt(_signal: int, _frame: object) -> None:
            raise _DeadlinePassed

        previous = signal.signal(signal.SIGALRM, interrupt)
        try:
            self._restart_deadline()
            yield
        finally:
            signal.setitimer(signal.ITIMER_REAL, 0)
            signal.signal(signal.SIGALRM, previous)

    def _restart_deadline(self) -> None:
        signal.setitimer(signal.ITIMER_REAL, self._timeout_s)

    def _explain(self, error: BaseException) -> tuple[str, str]:
        """Return the reason code and the description of a failed connection."""
        if isinstance(error, _DeadlinePassed):
            return "timeout", f"the request timed out after {self._timeout_s:g} s"
        cause = os_error_behind(error)
        if isinstance(cause, ssl.SSLCertVerificationError):
            return "certificate", f"untrusted certificate: {cause.verify_message}"
        if self._proxy is not None and isinstance(error, httpx2.ProxyError | httpx2.ConnectError):
            return "proxy", f"cannot connect through the proxy: {str(error)[:200]}"
        if cause is None:
            return "unreachable", "the connection ended without a valid response"
        return "unreachable", f"the connection failed: {cause.strerror or cause}"

    def _error(self, reason: str, description: str) -> RendezvousError:
        return RendezvousError(reason, f"rendezvous {self.address}: {description}")


def _tls_context(ca_file: str) -> ssl.SSLContext:
    try:
        return client_context(ca_file)
    except OSError as error:
        problem = f"cannot load certificates from {ca_file or 'SSL_CERT_FILE'}: {error.strerror}"
        raise ConfigError([problem], hint="set `ca_file` in bridge.toml to a PEM file") from None
