"""Send a join request to the fleet's owner through the broker, and wait for the response."""

from collections.abc import Callable

import trio

from fleettrio.config.broker import BrokerSettings
from fleettrio.config.uris import parse_uri
from fleettrio.core.model.topology import CONTROL
from fleettrio.daemon.broker.amqp import open_adapter, open_session, open_topology_channel
from fleettrio.daemon.broker.login import tls_fix
from fleettrio.daemon.broker.port import (
    CONTENT_TYPE,
    BrokerSession,
    ConsumerLocked,
    PublishStatus,
    RawPublish,
    is_login_refused,
)
from fleettrio.daemon.fleet.owner_requests import listen
from fleettrio.errors import CertificateRejected, SessionLost, first_of
from fleettrio.wire.enrolment import JOIN_KEY, JoinRequest, JoinResponse, read_response, sign_request
from fleettrio.wire.invitation import Invitation, JoinRefused

ANSWER_LIMIT_S = 45
_LOGIN_CHECK_S = 10
"""The longest extra wait for a broker that cannot be reached."""
_USED = "the invitation has already been used, or a newer one has replaced it"
_RUN_AGAIN = "run the same command again"


async def request_join(
    settings: BrokerSettings, invitation: Invitation, request: JoinRequest, seed: bytes, before_send: Callable[[], None]
) -> JoinResponse:
    """Return the owner's response, or raise `JoinRefused`. The owner may have acted only on `no-answer`."""
    is_sent = False
    try:
        async with open_adapter(), open_session(settings, 1) as broker:
            responses = await listen(broker, f"roster.{invitation.host}.join", request.reply_key)
            before_send()
            is_sent = True
            with trio.fail_after(ANSWER_LIMIT_S):
                await _publish(broker, sign_request(request, seed, invitation.mac_key))
                async for batch in responses:
                    for delivery in batch:
                        broker.ack(delivery.tag)
                        if response := read_response(delivery.body, invitation.owner, request):
                            return response
    except (ExceptionGroup, SessionLost, ConsumerLocked, trio.TooSlowError) as error:
        cause = first_of(error)
        if isinstance(cause, SessionLost) and not invitation.user and await _is_login_deleted(settings, cause):
            hint = f"run `{invitation.command}` on the owner's host"
            raise JoinRefused("used", _USED, hint) from None
        raise _explain(cause, invitation, is_sent) from None
    raise _explain(trio.TooSlowError(), invitation, is_sent)


async def _is_login_deleted(settings: BrokerSettings, error: SessionLost) -> bool:
    """Return whether the broker refuses the temporary login. Deleting a login also ends its open sessions."""
    if is_login_refused(error):
        return True
    try:
        with trio.move_on_after(_LOGIN_CHECK_S):
            async with open_adapter(), open_topology_channel(settings):
                pass
    except (ExceptionGroup, SessionLost) as again:
        return is_login_refused(first_of(again))
    return False


async def _publish(broker: BrokerSession, body: bytes) -> None:
    broker.publish([RawPublish(1, CONTROL, JOIN_KEY, True, False, ANSWER_LIMIT_S * 1000, CONTENT_TYPE, {}, body)])
    (result,) = await broker.results.receive()
    if result.status is PublishStatus.UNROUTABLE:
        raise JoinRefused(
            "owner-offline",
            "the broker is reachable, but the fleet's owner is offline",
            f"run `fleettrio up` on the owner's host, then {_RUN_AGAIN}",
        )


def _explain(error: BaseException, invitation: Invitation, is_sent: bool) -> BaseException:
    """Translate a broker error or timeout. Return any other error unchanged."""
    if not isinstance(error, SessionLost | ConsumerLocked | trio.TooSlowError):
        return error
    hint = getattr(error, "hint", "")
    if is_sent:
        why = str(error) or f"waited {ANSWER_LIMIT_S} s"
        return JoinRefused("no-answer", f"the fleet's owner did not answer: {why}", _RUN_AGAIN)
    if isinstance(error, CertificateRejected):
        hint = f"{_certificate_fix(error.verify_code, invitation)}; no secret was sent"
        return JoinRefused("certificate", f"the broker's certificate does not match the invitation: {error}", hint)
    if is_login_refused(error) or isinstance(error, ConsumerLocked):
        hint = f"check the password, and the permissions that `fleettrio broker permissions {invitation.host}` prints"
        return JoinRefused("refused-login", str(error), hint)
    check = f"check that the owner's host is up and that a firewall does not block the port, then {_RUN_AGAIN}"
    return JoinRefused("broker-unreachable", f"cannot reach the fleet's broker: {error}", hint or check)


def _certificate_fix(verify_code: int, invitation: Invitation) -> str:
    """Return the remedy for one of OpenSSL's `X509_V_ERR_*` codes. This host has no broker settings to correct yet."""
    match verify_code:
        case 62 | 64 if invitation.user:
            return "ask for an invitation with `--broker URI` and a name that the broker's certificate lists"
        case 62 | 64:
            name = parse_uri(invitation.uris[0]).host
            return f"on the owner's host, add `--advertise {name}` to `fleettrio up --with-broker`, then join again"
        case 2 | 7 | 18 | 19 | 20 | 21:
            owner = ", and that `ca_file` on the owner's host has its CA" if invitation.user else ""
            return f"check that this address leads to the fleet's broker{owner}"
    return tls_fix(verify_code)
