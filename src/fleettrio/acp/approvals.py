"""Ask an operator to decide the permission requests of an ACP program.

Invariants:
1. A request is decided once, by whichever comes first: `approve` or `deny`, the reply to the message that announced it,
   its timeout, or the end of its turn.
2. Only an operator allows anything. A timeout or an unclear reply refuses the request.
3. Options are selected by kind. One that adds a rule to the program's settings is selected only by its number.
4. A request whose text was cut is allowed only by a reply that ends with the word `incomplete`.
"""

import collections
import contextlib
import dataclasses
import re
import secrets

import trio

from fleettrio._util.durations import format_duration
from fleettrio.acp.connection import Json, as_object, objects
from fleettrio.acp.lines import emit, record
from fleettrio.client.asynchronous import AsyncClient, AsyncMessage, connect_async
from fleettrio.client.errors import ClientError
from fleettrio.integrations.acp.command import AcpCommand
from fleettrio.integrations.harnesses.dialogs import describe, is_incomplete
from fleettrio.states import ANNOUNCEMENT

_ALLOW, _REJECT = "allow_once", "reject_once"
_KINDS = {_ALLOW: "allow once", _REJECT: "refuse", "allow_always": "always allow", "reject_always": "always refuse"}
_YES = frozenset({"y", "yes", "allow", "approve"})
_NO = frozenset({"n", "no", "refuse", "deny"})
_INCOMPLETE = " incomplete"
_FENCE = re.compile(r"^ {0,3}(`+)", re.MULTILINE)
_MESSAGE = re.compile(rf"{ANNOUNCEMENT}( for task \w+)?:\n```")
"""The start of a request's message, unlike one that a model might write."""
MAX_LATE = 8
"""Maximum number of closed requests that catch a late reply, which would otherwise reach the agent as a prompt."""


@dataclasses.dataclass(eq=False)
class Request:
    """A permission request for the tool call `call`."""

    call: Json
    offered: object
    id: str = dataclasses.field(default_factory=lambda: secrets.token_hex(6))
    chosen: Json | None = None
    is_withdrawn: bool = False
    is_answered: bool = False
    """Whether the approver has replied to its message."""
    closed: trio.Event = dataclasses.field(default_factory=trio.Event)

    @property
    def options(self) -> list[Json]:
        return [one for kind in _KINDS for one in objects(self.offered) if one.get("kind") == kind]

    @property
    def is_allowed(self) -> bool:
        return self.chosen is not None and self.chosen["kind"].startswith("allow")

    @property
    def text(self) -> str:
        """Describe the call in full. Its title alone may be the model's own words."""
        raw = self.call.get("rawInput")
        details = dict(raw) if isinstance(raw, dict) else {"input": raw} if raw else {}
        inputs, counts = list(details.values()), collections.Counter[str]()

        def add(name: str, value: object) -> None:
            label = name
            while label in details:
                counts[name] += 1
                label = f"{name} ({counts[name] + 1})"
            details[label] = value

        for place in objects(self.call.get("locations")):
            add("location", f"{place.get('path')}" + ("" if place.get("line") is None else f":{place['line']}"))
        for part in objects(self.call.get("content")):
            shown = as_object(part.get("content")).get("text")
            fields = {"content": shown} if shown else part
            fields = {name: one for name, one in fields.items() if name not in ("type", "_meta") and one is not None}
            if any(value not in inputs for value in fields.values()):  # otherwise it only repeats the input
                for name, value in fields.items():
                    add(name, value)
        tool = self.call.get("name") or as_object(self.call.get("_meta")).get("toolName") or self.call.get("kind")
        title = str(self.call.get("title") or "")  # in full, because it may be the only copy of a command
        return describe(f"[{tool or 'tool'}] {title}".rstrip(), details)

    def option(self, *, allow: bool) -> Json | None:
        return next((one for one in self.options if one["kind"] == (_ALLOW if allow else _REJECT)), None)

    def close(self, chosen: Json | None) -> None:
        """Select an option, or cancel the request with None. Only the first call counts."""
        if not self.closed.is_set():
            self.chosen = chosen
            self.closed.set()
            emit("unblocked", request=self.id, allowed=self.is_allowed)
            record(f"[permission {'granted' if self.is_allowed else 'refused'}] {title_of(self.call)}")

    def withdraw(self) -> None:
        """Close the request because the program no longer needs it."""
        self.is_withdrawn = self.is_withdrawn or not self.closed.is_set()
        self.close(None)


class Approvals:
    """Sends each request to the approver as a message, and withdraws the message when the request closes."""

    def __init__(self, command: AcpCommand, nursery: trio.Nursery) -> None:
        self._nursery = nursery
        self._approver, self._limit_s = command.approver, command.approval_s
        self._late: collections.deque[trio.CancelScope] = collections.deque()

    def open(self, request: Request, task: str) -> None:
        """Report `request`, which arose from the message `task`, to the daemon and to the approver."""
        emit("blocked", request=request.id, text=request.text, approvable=request.option(allow=True) is not None)
        if not self._approver:
            return
        record(f"[asking {self._approver} for permission]")
        self._nursery.start_soon(self._correspond, request, self._message(request, task))

    async def close_earlier(self) -> None:
        """Withdraw the messages of requests that ended with an earlier process, and catch the replies to them."""
        if not self._approver:
            return
        with contextlib.suppress(ClientError):
            async with connect_async() as client:
                for sent in await client.history(self._approver, search=ANNOUNCEMENT, limit=MAX_LATE):
                    if not _MESSAGE.match(sent.text):
                        continue
                    request = Request({}, (), is_withdrawn=True)
                    request.closed.set()
                    if sent.state != "answered":
                        self._nursery.start_soon(self._catch_reply, request, sent.msg_id)
                        continue
                    conversation = await client.history(trace=sent.msg_id)
                    if any(one.re == sent.msg_id and one.state == "waiting" for one in conversation):
                        await _apply(await client.wait(sent.msg_id, timeout_s=0), request)

    async def wait(self, request: Request) -> None:
        """Wait until `request` is closed, and refuse it at the timeout."""
        with trio.move_on_after(self._limit_s):
            await request.closed.wait()
        request.close(request.option(allow=False))

    async def tell(self, text: str, recipient: str = "") -> None:
        """Record a notice, and send it to `recipient` or, failing that, to the approver."""
        record(text)
        for address in filter(None, (recipient, self._approver)):
            with contextlib.suppress(ClientError):
                async with connect_async() as client:
                    await client.send(address, text, wants_reply=False, intent="warning", queue=True)
                return

    async def _correspond(self, request: Request, text: str) -> None:
        try:
            async with connect_async(reconnect_s=self._limit_s) as client:
                expires_s = max(self._limit_s, 60)
                sent = await client.send(  # a warning does not keep the task open (`core.tasks.requests`)
                    self._approver, text, wants_reply=True, intent="warning", expires_s=expires_s, queue=True
                )
                await self._await_reply(request, client, sent.id)
        except* ClientError as errors:
            if not request.closed.is_set():
                await self.tell(f"[cannot ask {self._approver}; use peek, approve or deny] {errors.exceptions[0]}")

    async def _catch_reply(self, request: Request, msg_id: str) -> None:
        try:
            async with connect_async(reconnect_s=self._limit_s) as client:
                await self._await_reply(request, client, msg_id)
        except* ClientError:
            pass  # it was recalled, or is not this agent's

    async def _await_reply(self, request: Request, client: AsyncClient, msg_id: str) -> None:
        with trio.CancelScope() as waiting:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._withdraw, request, client, msg_id, waiting)
                await _apply(await client.wait(msg_id, timeout_s=None), request)
                waiting.cancel()

    async def _withdraw(self, request: Request, client: AsyncClient, msg_id: str, waiting: trio.CancelScope) -> None:
        await request.closed.wait()
        if request.is_answered:
            return
        with contextlib.suppress(ClientError):  # a recall ends the wait with an error
            await client.cancel(msg_id)
        self._late.append(waiting)
        if len(self._late) > MAX_LATE:
            self._late.popleft().cancel()

    def _message(self, request: Request, task: str) -> str:
        menu = [f"{number}. {_label(option)}" for number, option in enumerate(request.options, 1)]
        text, how = request.text, "Reply with a number."
        if is_incomplete(text):
            how = f"Part of this request is not shown. To allow all of it, reply like this: 1{_INCOMPLETE}."
        ending = f"{how} Any other reply, or none within {format_duration(self._limit_s)}, refuses it."
        cause = f" for task {task}" if task else ""
        fence = "`" + max(["``", *_FENCE.findall(text)], key=len)  # for readers that format messages as Markdown
        return "\n".join((f"{ANNOUNCEMENT}{cause}:", fence, text, fence, *menu, "", ending))


async def _apply(reply: AsyncMessage, request: Request) -> None:
    words = " ".join(reply.text.split()).rstrip(".").lower()
    word = words.removesuffix(_INCOMPLETE)
    numbered = {str(number): option for number, option in enumerate(request.options, 1)}
    request.is_answered = True
    if request.closed.is_set():
        outcome = "granted" if request.is_allowed else "withdrawn" if request.is_withdrawn else "refused"
        await reply.reply(f"Your reply had no effect: that request was already {outcome}.")
        return
    chosen = numbered.get(word) or request.option(allow=word in _YES)
    if chosen and chosen["kind"].startswith("allow") and word == words and is_incomplete(request.text):
        request.close(request.option(allow=False))
        await reply.reply(f"That refused the request. Part of it was not shown, so it needed: {word}{_INCOMPLETE}")
        return
    request.close(chosen)
    if word not in (*numbered, *_YES, *_NO):
        await reply.reply("That refused the request. The agent cannot see your reply; to instruct it, send a message.")


def _label(option: Json) -> str:
    return describe(f"{_KINDS[option['kind']]}: {_one_line(str(option.get('name')))}", {})


def title_of(call: Json) -> str:
    """Return one line that names a tool call. A command comes first, since the title may be the model's own words."""
    title = str(call.get("title") or call.get("name") or call.get("kind") or "tool")
    arguments = as_object(call.get("rawInput"))
    if isinstance(command := arguments.get("command"), str) and not title.startswith(command):
        title = f"{command} ({title})"
    elif isinstance(path := arguments.get("path"), str) and title == call.get("name"):
        title = f"{title} {path}"
    return _one_line(title)


def _one_line(text: str) -> str:
    line = " ".join(text.split())
    return line if len(line) <= 1_000 else f"{line[:700]} […] {line[-295:]}"
