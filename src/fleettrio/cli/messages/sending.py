"""The work of `send` and `reply` once their arguments are parsed, by either click or `cli.quick`."""

from __future__ import annotations

import os
import time

from fleettrio._util.locations import home_folders, socket_path
from fleettrio.cli.common.connect import TOKEN_VARIABLE, is_unattended
from fleettrio.cli.common.output import echo, note, print_error, print_json, warn
from fleettrio.cli.common.paths import reportable_directory
from fleettrio.cli.common.wait import describe, print_retry_hints, wait_for, worst_exit
from fleettrio.client.errors import CallFailed, ConnectionLost, DaemonEnded, DaemonMissing
from fleettrio.errors import UNKNOWN, worst_code

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from typing import Any

    from fleettrio.client.link import Link, Params
    from fleettrio.schema import MessageView, SendResult

QUOTING_HINT = "all arguments but the last are recipients, so quote a body that contains spaces"
FILE_HINT = "with --file, all arguments are recipients"
REPLY_WAIT_S, REPLY_RETRY_S = 8 * 3_600.0, 1.0
"""How long, and how often, an unattended command repeats a reply that can be neither sent nor saved."""
_LONG_WAIT_S = 3_600.0
"""Less than the default lifetime of a message, unless it is to be delivered now."""


def send_fields(
    *,
    no_reply: bool = False,
    expires: float | None = None,
    remind: float = 0.0,
    same_project: bool | None = None,
    **options: Any,
) -> dict[str, Any]:
    """Convert the options of `send` to fields of `schema.Send`. Those in `options` have the same name there."""
    fields = {name: value for name, value in options.items() if value is not None and value is not False}
    if same_project is not None:
        fields["same_project"] = same_project
    return {**fields, "expires_s": expires, "remind_s": remind, "wants_reply": False if no_reply else None}


def send_message(
    client: Link,
    to: list[str],
    body: bytes,
    *,
    has_file: bool,
    is_call: bool,
    wait_s: float | None = None,
    no_causal: bool = False,
    expires: float | None = None,
    **fields: Any,
) -> SendResult:
    """Send a message with the options of `send`.

    `is_call` means that the command will wait for the reply. If one of several recipients is unknown, add a
    hint that it may be part of the body. `wait_s` is how long it will wait, for the reply or for delivery.
    """
    if wait_s and expires is None and (wait_s > _LONG_WAIT_S or fields.get("when") == "now"):
        from fleettrio.client.lifetimes import lifetime_for  # not at start-up: most waits are shorter

        expires = lifetime_for(fields.get("when", "idle"), wait_s)
    needs_directory = bool(fields.get("paths")) or fields.get("on_stale") == "drop"
    request = send_fields(to=to, body=body, expires=expires, call=is_call, **fields)
    request["directory" if no_causal else "cwd"] = reportable_directory(required=needs_directory)
    try:
        return submit(client, "send", request)
    except CallFailed as problem:
        if problem.reason == "no-such-recipient" and len(to) > 1:
            usage = FILE_HINT if has_file else QUOTING_HINT
            problem.hint = f"{problem.hint} ({usage})" if problem.hint else usage
        raise


def send_reply(connect: Callable[[], Link], re: str, body: bytes, key: str, **fields: Any) -> SendResult:
    """Send a reply. If the daemon is down or its store fails, an agent that the daemon started saves it for later.

    An unattended command first repeats a request that was cut off. If it cannot save the reply, as in a sandbox or on a
    full disk, it keeps trying, unless the host's folders have been deleted.
    """
    request = {"re": re, "body": body, "key": key or (os.urandom(16).hex() if is_unattended() else ""), **fields}
    if "@" in re[1:]:
        from fleettrio.cli.common.on_host import connect_for

        remote, request["re"] = connect_for(re)
        with remote:
            return submit(remote, "reply", request)
    token, deadline = os.environ.get(TOKEN_VARIABLE, ""), time.monotonic() + REPLY_WAIT_S
    unknown: Exception | None = None
    while True:
        try:
            with connect() as client:
                return submit(client, "reply", request)
        except (DaemonMissing, ConnectionLost, CallFailed) as problem:
            was_cut_off = isinstance(problem.__context__, DaemonEnded)
            if not (was_cut_off or isinstance(problem, DaemonMissing | DaemonEnded) or problem.reason == "store"):
                raise
            is_first_cut, unknown = was_cut_off and not unknown, problem if was_cut_off else unknown
            if is_first_cut and is_unattended():
                continue
            if token and not fields.get("files") and (saved := _spool(token, request, was_cut_off=bool(unknown))):
                return saved
            if not (token and is_unattended() and _has_home()) or time.monotonic() > deadline:
                raise unknown or problem from None
        time.sleep(REPLY_RETRY_S)


def _has_home() -> bool:
    """Return whether a daemon may return. A sandbox can hide the state folder, but must show the socket's."""
    return any(map(os.path.exists, (home_folders(os.environ)[1], os.path.dirname(socket_path(os.environ)))))


def _spool(token: str, request: dict[str, Any], *, was_cut_off: bool) -> SendResult | None:
    from fleettrio.config.paths import resolve_paths
    from fleettrio.integrations.reply_spool import FOLDER, SpooledReply, save_reply
    from fleettrio.schema import SendResult

    key, may_be_sent = request["key"] or os.urandom(16).hex(), was_cut_off and not request["key"]
    reply = SpooledReply(request["re"], key, may_be_sent, request.get("failed", False))
    if not save_reply(resolve_paths(os.environ).state_dir / FOLDER, token, reply, request["body"]):
        return None
    return SendResult("", [], ["the daemon is unavailable; the reply is saved, and will be sent when it is back"])


def conclude(client: Link, result: SendResult, *, wait: str | None, timeout: float, as_json: bool) -> int:
    """Report a sent message, or wait for it, and return the exit code."""
    if wait is None:
        code = report(result, as_json=as_json)
        return worst_code({code, follow_files(client, result)})
    _print_warnings(result)
    for message in result.messages:
        if not message.to or message.is_head:
            note(f"{message.short} to {message.recipient}")
    timeout, _ = _follow(client, result, timeout)  # the wait reports any failure
    return wait_for(client, result.messages, wait, timeout, as_json=as_json)


def follow_files(client: Link, result: SendResult) -> int:
    """Show the transfer of any attachments. Report the messages that fail meanwhile, and return their exit code."""
    _, failed = _follow(client, result, float("inf"))
    return _print_failures(failed)


def _follow(client: Link, result: SendResult, limit_s: float) -> tuple[float, list[MessageView]]:
    if not any(message.files for message in result.messages):
        return limit_s, []
    from fleettrio.cli.common.transfer import follow_transfers

    return follow_transfers(client, result.messages, limit_s)


def _print_warnings(result: SendResult) -> None:
    for warning in getattr(result, "warnings", ()):  # a light client's record has only the keys that were sent
        warn(warning)


def submit(client: Link, method: str, request: Params) -> SendResult:
    """Submit a message to the daemon. If the call is interrupted, raise `ConnectionLost` with exit code 5 (unknown)."""
    try:
        result: SendResult = client.call(method, request)
    except (ConnectionLost, KeyboardInterrupt) as problem:
        unknown = ConnectionLost(
            f"the message may or may not have been sent: {str(problem) or 'interrupted before the daemon responded'}",
            hint="check with `fleettrio inbox --sent`",
        )
        unknown.exit_code = UNKNOWN
        raise unknown from None
    return result


def report(result: SendResult, *, as_json: bool) -> int:
    """Print the status of a send and return the exit code. A queued message counts as success."""
    _print_warnings(result)
    if as_json:
        print_json(result)
    else:
        for message in result.messages:
            if message.to and not message.is_head:
                echo(f"  {describe(message)}", indent=" " * 10)
            elif not worst_exit([message]):  # failures are printed as errors below
                echo(f"{message.short}  {describe(message)}", indent=" " * 10)
    return _print_failures(result.messages)


def _print_failures(messages: Sequence[MessageView]) -> int:
    """Print an error for each failed message, except broadcast recipients, which have their own lines."""
    for message in messages:
        if worst_exit([message]) and (message.is_head or not message.to):
            print_error(
                f"{message.short} to {message.recipient}: {message.sentence}", f"fleettrio show {message.short}"
            )
    print_retry_hints(messages)
    return worst_exit(messages)
