"""Tools for sending and receiving messages."""

import math
import secrets
from typing import Any

from fleettrio.client.cancelling import cancel_exit_code, why_too_late
from fleettrio.client.earlier_runs import dropped_notes, unknown_key
from fleettrio.client.lifetimes import lifetime_for
from fleettrio.client.line_keys import LineKeys, given_key
from fleettrio.core.model.outcome import UNDELIVERED_STATES
from fleettrio.core.model.rows import InboxRow
from fleettrio.daemon.mcp import arguments as args
from fleettrio.daemon.mcp import file_tools, history, own_tasks
from fleettrio.daemon.mcp.context import Call, Refusal, ToolResult
from fleettrio.daemon.mcp.formatting import (
    NOT_ANSWERED,
    NOT_DELIVERED,
    all_failed,
    budget_for,
    max_messages,
    messages_result,
    page,
    report,
    sent_entries,
    timeout_result,
    with_warnings,
)
from fleettrio.daemon.mcp.waiting import own_task_warnings, wait_for
from fleettrio.daemon.views.digest import Digests
from fleettrio.daemon.views.lookup import Lookup
from fleettrio.daemon.views.messages import sent_view
from fleettrio.daemon.views.reruns import may_rerun
from fleettrio.errors import FAILED
from fleettrio.ids import Gid, MsgId, short_id
from fleettrio.schema import Body, MessageView, Pulled, Sent, Shown, Waited
from fleettrio.send_options import SEND_OPTIONS
from fleettrio.transports.nonces import new_nonce
from fleettrio.transports.text.sanitise import escape, one_line
from fleettrio.wire.kinds import Kind

_RECEIPT_S = 2.0
"""How long a replacement waits for the news that the earlier message was withdrawn."""


async def send(call: Call, params: args.SendArgs) -> ToolResult:
    if _is_batch(params):
        return await _send_batch(call, params)
    files, notes = await file_tools.upload(call, params, parse_recipients(params.to))
    older = ""
    if params.supersedes:  # afterwards, `@last` is the replacement
        older = (await _status(call, params.supersedes, 0.0))[0].msg_id
    if params.coord:
        body, expires_s = params.text.encode(), params.expires_s or None
        result = await call.request("coord", coord_id=params.coord, body=body, expires_s=expires_s, key=params.key)
    else:
        result = await call.request("send", **_send_params(call, params), **files)
    warnings = [*notes, *result.warnings]
    if older and not all_failed(result.messages):
        warnings += await _not_replaced(call, older)
    if params.wants_reply and (params.wait != "answer" or not params.wait_s):
        warnings += own_task_warnings(call, result.messages)
    if params.wait == "no" or not params.wait_s or all_failed(result.messages):
        if params.wants_reply and not all_failed(result.messages):
            await own_tasks.expect_questions(call)
        return with_warnings(report(call, result.messages), warnings)
    ids = sorted({view.msg_id for view in result.messages})
    return with_warnings(await wait_for(call, ids, params.wait, params.wait_s), warnings)


def _is_batch(params: args.SendArgs) -> bool:
    """Return whether to send `texts` or the failed tasks of a key. Raise `Refusal` if it is unclear what to send."""
    has_files = bool(params.attach or params.attach_git)
    if has_files and (params.texts or params.coord):
        text = "fleet_send: attach and attach_git cannot be combined with texts or coord"
        raise Refusal("usage", text, "send the files in one message to agents of this fleet")
    if params.rerun_failed and not params.coord:
        if not params.key:
            raise Refusal(
                "usage", "fleet_send: rerun_failed needs the key of the task or batch", "fleet_trace() shows it"
            )
        if not (params.text or has_files):
            return True
    if bool(params.text or has_files) is bool(params.texts) or (params.coord and params.texts):
        problem = "text is missing or empty" if not params.texts else "texts cannot be combined with text or coord"
        raise Refusal("usage" if params.texts else "empty", f"fleet_send: {problem}", "give one message in text")
    return bool(params.texts)


async def _status(call: Call, message_id: str, limit_s: float) -> list[MessageView]:
    waited: Waited = await call.request("wait", ids=[message_id], until="delivered", limit_s=limit_s, questions=False)
    return waited.messages


async def _not_replaced(call: Call, older: str) -> list[str]:
    """Warn about the recipients that may have seen a message before its replacement arrived."""
    if (failed := await own_tasks.clear_failed(call, older)) and all(map(may_rerun, failed)):
        return []
    return [
        f"{view.short} was not withdrawn: {view.recipient} may already have it, and may answer both"
        for view in await _status(call, older, _RECEIPT_S)
        if not view.is_head and view.state not in UNDELIVERED_STATES
    ]


async def _send_batch(call: Call, params: args.SendArgs) -> ToolResult:
    """Send each text as a message. The result's `batch` has the ids or the error of each, in order."""
    recipients = 1 if params.any else len(parse_recipients(params.to))
    if recipients > 1 or params.claim or params.supersedes:
        text = "fleet_send: texts cannot be combined with claim, supersedes or several recipients"
        raise Refusal("usage", text, "name one agent, or share the tasks among several with any=true")
    key = params.key or f"batch.{secrets.token_hex(4)}"
    keys = LineKeys(key)
    bodies = {keys.next(body): body for body in map(str.encode, params.texts)} or await _failed_bodies(call, key)
    is_awaited = params.wants_reply and params.when != "now"  # the caller polls without a time limit
    expires_s = params.expires_s or lifetime_for(params.when, math.inf if is_awaited else 0.0)
    common = {**_send_params(call, params), "expires_s": expires_s}
    requests = [{**common, "key": name, "body": body} for name, body in bodies.items()]
    notes = await _compare_with_earlier_runs(call, params, requests) if params.key and params.texts else []
    results: list[Sent] = (await call.request("send_many", messages=requests)).results
    ids = [status.msg_id for sent in results for status in sent.messages]
    if not ids and (error := results[0].error):
        raise Refusal(error.reason, error.message, "" if "fleettrio" in error.hint else error.hint)
    if params.wait == "no":
        waited = await call.request("wait", ids=ids, until="delivered", limit_s=0.0, questions=False)
        result = report(call, waited.messages)
        result = with_warnings(result, own_task_warnings(call, waited.messages if params.wants_reply else ()))
        if params.wants_reply:
            await own_tasks.expect_questions(call)
    else:
        result = await wait_for(call, ids, params.wait, params.wait_s, gathers=True)
    batch = [
        f"not sent: {one_line(sent.error.message, 120)}" if sent.error else short_id(MsgId(sent.messages[0].msg_id))
        for sent in results
    ]
    order = "in the order of texts" if params.texts else "of the repeated tasks"
    text = f"key {key} · ids {order}: {', '.join(batch)}\n{result.text}"
    warnings = [*notes, *(warning for sent in results for warning in sent.warnings)]
    return with_warnings(ToolResult({"batch": batch, "key": key, **result.data}, text, result.is_error), warnings)


async def _failed_bodies(call: Call, given: str) -> dict[str, bytes]:
    """Return the stored texts of a key's failed tasks by their keys, for a caller that no longer has them."""
    store = call.context.executor.store
    gid = Gid(call.caller.gid)
    stored = {**await store.rows_by_prefix(given, gid), **await store.rows_by_key({given}, gid)}
    known = {key: rows for key, rows in stored.items() if rows and given_key(key) == given}
    cleared = await store.dismissed()
    failed = {
        key: rows[0] for key, rows in known.items() if all(map(may_rerun, rows)) and rows[0].msg_id not in cleared
    }
    if not failed:
        text = "you have no failed task with this key that can be repeated; nothing was sent"
        raise Refusal("nothing-to-rerun" if known else "unknown-key", text, "fleet_trace() lists your tasks")
    in_order = sorted(failed, key=lambda key: failed[key].msg_id)
    return {key: (await call.request("body", id=failed[key].msg_id)).body for key in in_order}


async def _compare_with_earlier_runs(call: Call, params: args.SendArgs, requests: list[dict[str, Any]]) -> list[str]:
    """Refuse a rerun of nothing, and return warnings about the key's open tasks that are not among `requests`."""
    items = [{"key": request["key"], "body": request["body"]} for request in requests]
    if params.rerun_failed and not (await call.request("check_keys", items=items)).known:
        problem = unknown_key()
        raise Refusal(problem.reason, str(problem), problem.hint)
    tasks = (await call.request("open_keys", prefix=params.key)).tasks
    return dropped_notes(tasks, {item["key"] for item in items}, call.interface.qualify('fleet_cancel(id="{id}")'))


def _send_params(call: Call, params: args.SendArgs) -> dict[str, Any]:
    given = {name: value for name in SEND_OPTIONS if (value := getattr(params, name, None))}  # models pass defaults too
    return {
        **given,
        "to": parse_recipients(params.to),
        "body": params.text.encode(),
        "wants_reply": None if params.wants_reply else False,
        "cwd": call.cwd,
        "call": params.wait == "answer" and params.wait_s > 0,
    }


def parse_recipients(to: str | list[str]) -> list[str]:
    """Parse recipients given as a list, as `a, b`, or as a list serialised to a string, as some clients do."""
    if isinstance(to, list):
        return to
    return [name for part in to.strip("[] ").split(",") if (name := part.strip("\"' "))]


async def poll(call: Call, params: args.PollArgs) -> ToolResult:
    if params.re:
        return await wait_for(call, params.re, call.until, params.wait_s, gathers=params.all)
    return await fetch(call, sender=params.sender, limit=params.limit, wait_s=params.wait_s)


async def fetch(call: Call, *, sender: str, limit: int, wait_s: float) -> ToolResult:
    """Fetch the caller's queued messages, waiting up to `wait_s` if there are none."""
    pulled, failed_before = Pulled([], 0), list[str]()
    digests, gid = Digests(call.context.executor), Gid(call.caller.gid)

    async def attempt(limit_s: float) -> bool:
        nonlocal pulled
        limit_s = 0.0 if digests.endings(gid) else limit_s
        pulled = await call.request("pull", sender=sender, limit=max_messages(call, limit), wait_s=limit_s)
        failed_before.extend(call.interface.qualify(line) for line in pulled.failed)
        return bool(pulled.messages or failed_before or digests.endings(gid))

    if wait_s:
        await call.checkpoint({"from": sender, "limit": limit, "wait_s": wait_s}, "answer")
    await call.poll_with_progress(wait_s, attempt, in_steps=True)  # a failed task does not end a pull
    reports = {NOT_DELIVERED: failed_before, NOT_ANSWERED: await digests.take_endings(gid, call.interface)}
    extra: dict[str, Any] = {key: lines for key, lines in reports.items() if lines}
    if extra or not pulled.messages or any(message.kind == Kind.REPLY for message in pulled.messages):
        extra |= await own_tasks.outlook(call, is_empty=not pulled.messages)
    if not pulled.messages:
        return timeout_result({"messages": [], **extra}, extra["next"])
    return await messages_result(call, pulled.messages, pulled.cursor, extra)


async def read(call: Call, params: args.ReadArgs) -> ToolResult:
    """Return one page of a message, or of the history. This is a look-up, so its nonce confirms no delivery."""
    if not params.id:
        return await history.search(call, params)
    found: Body = await call.request("body", id=params.id)
    row = await Lookup(call.context.executor).readable(found.msg_id, Gid(call.caller.gid))
    body = (isinstance(row, InboxRow) and row.about.encode()) or found.body
    short, length = short_id(row.msg_id), len(escape(body) if params.escaped else found.text)
    if params.offset and params.offset >= length:
        text = f"offset {params.offset} is past the end of message {short} ({length} characters)"
        raise Refusal("usage", text, "use the offset from the 'cut' line, or 0 to start again")
    if isinstance(row, InboxRow):
        text = page(call, row, body, new_nonce(), budget_for(call), params.offset, escaped=params.escaped).framed
    else:
        view = sent_view(row, call.context.executor.gateway, call.context.executor.clock.now().wall)
        whole = escape(body) if params.escaped else found.text
        budget = budget_for(call)
        text = history.record(call, short, view.sender, view.recipient, whole, view.files, budget, params.offset)
    return ToolResult({"id": short, "text": text}, text)


async def reply(call: Call, params: args.ReplyArgs) -> ToolResult:
    re, to = params.id, list[str]()
    if params.attach or params.attach_git:  # `@last` may name another message by the end of the upload
        original = await Lookup(call.context.executor).to_reply(re, Gid(call.caller.gid))
        re, to = original.msg_id, [original.sender]
    files, notes = await file_tools.upload(call, params, to)
    result = await call.request("reply", re=re, body=params.text.encode(), failed=params.failed, **files)
    if params.failed:
        says = "Failure reported."  # some clients show only the data
        return with_warnings(ToolResult({"sent": [], "says": says}, says), result.warnings)
    if not call.caller.is_operator and (answered := result.messages and result.messages[0].re):
        original = await Lookup(call.context.executor).to_reply(answered, Gid(call.caller.gid))
        if original.kind == Kind.REPLY:
            notes.append(call.interface.qualify("this asks for no answer; send a follow-up task with fleet_send"))
    return with_warnings(report(call, result.messages), [*notes, *result.warnings])


async def cancel(call: Call, params: args.CancelArgs) -> ToolResult:
    """Recall a message, interrupt the turn that received it, or clear its failure. Fails if that is too late."""
    shown: Shown = await call.request("cancel", id=params.id, interrupt=params.interrupt)
    is_cleared = not params.interrupt and bool(await own_tasks.clear_failed(call, shown.messages[0].msg_id))
    if (code := cancel_exit_code(shown)) == FAILED and not (shown.interrupted or is_cleared):
        text, can_interrupt = why_too_late(shown)
        hint = "to stop the work on it, call fleet_cancel with interrupt=true" if can_interrupt else ""
        if any(view.state == "drained" for view in shown.messages):
            raise Refusal("too-late", text, "its agent polls, so ask it to stop: fleet_send with supersedes")
        raise Refusal("too-late", text, "" if params.interrupt else hint)
    sent = sent_entries(call, shown.messages)
    lines = [f"{entry['id']} to {entry['to']}: {entry['says']}" for entry in sent]
    lines += [f"interrupted {address}" for address in shown.interrupted]
    data: dict[str, Any] = {"sent": sent, "cancelled": not code, "interrupted": shown.interrupted}
    if is_cleared:
        data["cleared"] = True
        lines.append("It had ended without an answer, and is no longer among your failed tasks.")
    return ToolResult(data, "\n".join(lines))


async def ask(call: Call, params: args.AskArgs) -> ToolResult:
    """Send a question and wait for the answer. After `wait_s`, the caller continues with `fleet_poll`."""
    waited: Waited = await call.request(
        "ask", to=params.to, body=params.text.encode(), timeout_s=params.timeout_s, limit_s=0.0
    )
    if waited.done or all_failed(waited.messages):
        return report(call, waited.messages)
    return await wait_for(call, [waited.messages[0].msg_id], "answer", params.wait_s)


async def answer(call: Call, params: args.AnswerArgs) -> ToolResult:
    result = await call.request("answer", id=params.id, body=params.text.encode())
    return report(call, result.messages)


async def broadcast(call: Call, params: args.BroadcastArgs) -> ToolResult:
    result = await call.request(
        "broadcast",
        group=params.group,
        body=params.text.encode(),
        when=params.when,
        expires_s=params.expires_s or None,
        wants_reply=params.wants_reply,
    )
    return report(call, result.messages)
