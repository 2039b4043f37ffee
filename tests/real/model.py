"""A scripted model server for the Anthropic Messages, OpenAI Responses, Chat Completions and Gemini APIs.

The newest scripted input since the model's last output decides the response:

    HOLD gate       wait until the test opens the gate, then continue with the rest of the line
    SAY word        end the turn with this final message, or with the one that the test stored under this word
    REPLY word      call the reply tool with the name and id that the frame gives
    CALL name       make the tool call that the test stored under this name
    FAIL now        respond with HTTP 400
    LIMIT word      end the response at the token limit, with a message that contains this word
    STALL word      stream the start of a message that contains this word, and never finish it

Without a script it follows a frame's instruction to read more, or says "done".

Between `begin_outage` and `end_outage`, every request gets one of the provider's errors instead.
"""

import collections
import contextlib
import json
import math
import re
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

RESULT = "result of a tool: "
UNFINISHED, CUT_OFF = "unfinished", "cut-off"
DEFERRED = ("Monitor", "TaskStop")
"""Tools that Claude Code runs although its requests do not list them."""
OPENCODE_SUMMARY = re.compile(r"(?s)## Objective\n.*## Decisions\n")
"""The template of opencode's compaction, which fails unless the summary has one of its headings."""
Json = dict[str, Any]


def texts(content: Any) -> list[str]:
    """The texts of a message, whichever way it is written."""
    if isinstance(content, str):
        return [content]
    found = []
    for part in content or []:
        if part.get("type") == "tool_result":
            found.append(RESULT + " ".join(texts(part.get("content"))))
        elif "functionResponse" in part:
            found.append(RESULT + " ".join(map(str, part["functionResponse"]["response"].values())))
        elif isinstance(part.get("text"), str):
            found.append(part["text"])
        elif "encrypted_content" in part:  # the task of a Codex subagent
            found.append(part["encrypted_content"])
    return found


def new_input(request):
    """Return the texts that follow the model's last output."""
    parts = []
    for item in request.get("messages") or request.get("contents") or request["input"]:
        if item.get("role") in ("assistant", "model") or item.get("type") == "function_call":
            parts = []
        elif item.get("role") == "tool" or item.get("type") == "function_call_output":
            parts.append(RESULT + " ".join(texts(item.get("content") or item.get("output"))))
        else:
            parts += texts(item.get("content") or item.get("parts"))
    return parts


def tool_names(request):
    names = []
    for tool in (one for group in request.get("tools") or [] for one in group.get("functionDeclarations", [group])):
        own = tool.get("function", tool).get("name", "")
        names += [f"{own}__{inner['name']}" for inner in tool["tools"]] if "tools" in tool else [own]
    return names


def anthropic(asked, tokens, said, tool, arguments):
    cached = {"cache_read_input_tokens": tokens[0] // 2, "cache_creation_input_tokens": tokens[0] // 4}
    usage = {"input_tokens": tokens[0] - sum(cached.values()), "output_tokens": tokens[1], **cached}
    message = {"id": name("msg"), "type": "message", "role": "assistant", "model": asked["model"], "content": []}
    if tool:
        block: Json = {"type": "tool_use", "id": name("toolu"), "name": tool, "input": {}}
        delta = {"type": "input_json_delta", "partial_json": json.dumps(arguments)}
    else:
        block, delta = {"type": "text", "text": ""}, {"type": "text_delta", "text": said}
    reason = "tool_use" if tool else "max_tokens" if said.startswith(CUT_OFF) else "end_turn"
    stop = {"stop_reason": reason, "stop_sequence": None}
    begun = message | {"stop_reason": None, "stop_sequence": None, "usage": usage | {"output_tokens": 1}}
    events: list[Json] = [
        {"type": "message_start", "message": begun},
        {"type": "content_block_start", "index": 0, "content_block": block},
        {"type": "content_block_delta", "index": 0, "delta": delta},
        {"type": "content_block_stop", "index": 0},
        {"type": "message_delta", "delta": stop, "usage": usage},
        {"type": "message_stop"},
    ]
    return [(event["type"], event) for event in events]


def responses(asked, tokens, said, tool, arguments):
    item: Json
    if tool:
        space, _, short = tool.rpartition("__")
        item = {"type": "function_call", "call_id": name("call"), "name": short, "arguments": json.dumps(arguments)}
        item |= {"namespace": space} if space else {}
    else:
        content = [{"type": "output_text", "text": said, "annotations": []}]
        item = {"type": "message", "role": "assistant", "content": content}
    item |= {"id": name("item"), "status": "completed"}
    counted = {"input_tokens": tokens[0], "output_tokens": tokens[1], "total_tokens": sum(tokens)}
    counted["input_tokens_details"] = {"cached_tokens": tokens[0] // 2}
    whole: Json = {"id": name("resp"), "object": "response", "output": [item], "usage": counted, "status": "completed"}
    events: list[Json] = [
        {"type": "response.created", "response": whole | {"output": [], "status": "in_progress"}},
        {"type": "response.output_item.added", "output_index": 0, "item": item},
        {"type": "response.output_item.done", "output_index": 0, "item": item},
        {"type": "response.completed", "response": whole},
    ]
    if said.startswith(CUT_OFF):
        incomplete = {"status": "incomplete", "incomplete_details": {"reason": "max_output_tokens"}}
        events[-1] = {"type": "response.incomplete", "response": whole | incomplete}
    if said.startswith(UNFINISHED):
        events[1]["item"] = item | {"content": [], "status": "in_progress"}
        events.insert(
            2, {"type": "response.output_text.delta", "item_id": item["id"], "output_index": 0, "delta": said}
        )
    return [(event["type"], event) for event in events]


def chat(asked, tokens, said, tool, arguments):
    base: Json = {"id": name("chat"), "object": "chat.completion.chunk", "created": 1, "model": asked["model"]}
    if tool:
        function = {"name": tool, "arguments": json.dumps(arguments)}
        delta: Json = {"tool_calls": [{"index": 0, "id": name("call"), "type": "function", "function": function}]}
    else:
        delta = {"content": said}
    end = "tool_calls" if tool else "length" if said.startswith(CUT_OFF) else "stop"
    chunks: list[Json] = [
        {"delta": {"role": "assistant", **delta}, "finish_reason": None},
        {"delta": {}, "finish_reason": end},
    ]
    usage = {"prompt_tokens": tokens[0], "completion_tokens": tokens[1], "total_tokens": sum(tokens)}
    last = {"choices": [], "usage": usage | {"prompt_tokens_details": {"cached_tokens": tokens[0] // 2}}}
    parts = [*({"choices": [{"index": 0, **chunk}]} for chunk in chunks), last]
    return [*(("", base | part) for part in parts), ("", "[DONE]")]


def gemini(_asked, _tokens, said, tool, arguments):
    part = {"functionCall": {"name": tool, "args": arguments}} if tool else {"text": said}
    end = "MAX_TOKENS" if said.startswith(CUT_OFF) else "STOP"
    return [("", {"candidates": [{"content": {"role": "model", "parts": [part]}, "finishReason": end}]})]


ERRORS = {
    "limit": (
        (429, "rate_limit_error", "This request would exceed your account's rate limit. Please try again later."),
        (429, "usage_limit_reached", "The usage limit has been reached"),
        (429, "RESOURCE_EXHAUSTED", "Resource has been exhausted (e.g. check quota)."),
    ),
    "credit": (
        (400, "invalid_request_error", "Your credit balance is too low to access the Anthropic API."),
        (429, "insufficient_quota", "You exceeded your current quota, please check your plan and billing details."),
        (429, "RESOURCE_EXHAUSTED", "You exceeded your current quota, please check your plan and billing details."),
    ),
    "login": (
        (401, "authentication_error", "invalid x-api-key"),
        (401, "invalid_api_key", "Incorrect API key provided."),
        (401, "UNAUTHENTICATED", "Request had invalid authentication credentials."),
    ),
    "overload": (
        (529, "overloaded_error", "Overloaded"),
        (503, "server_is_overloaded", "The server is overloaded. Please try again later."),
        (503, "UNAVAILABLE", "The model is overloaded. Please try again later."),
    ),
    "overflow": (
        (400, "invalid_request_error", "prompt is too long: 250000 tokens > 200000 maximum"),
        (400, "context_length_exceeded", "Your input exceeds the context window of this model."),
        (400, "INVALID_ARGUMENT", "The input token count exceeds the maximum number of tokens allowed."),
    ),
}
"""The status, type and message of each error, from Anthropic, OpenAI and Google."""


def refusal(api, kind, resets_at):
    """Return the status, body and headers of an error. `resets_at` is a Unix time, or 0."""
    status, code, message = ERRORS[kind][0 if api is anthropic else 2 if api is gemini else 1]
    headers = {"retry-after": max(1, math.ceil(resets_at - time.time()))} if resets_at else {}
    if api is gemini:
        return status, {"error": {"code": status, "status": code, "message": message}}, headers
    error = {"type": code, "message": message}
    if api is anthropic:
        unified = {"status": "rejected", "reset": resets_at, "representative-claim": "five_hour"} if resets_at else {}
        headers |= {f"anthropic-ratelimit-unified-{key}": value for key, value in unified.items()}
        return status, {"type": "error", "error": error}, headers
    if resets_at:
        error["resets_at"] = resets_at
        window = {"used-percent": 100, "window-minutes": 300, "reset-at": resets_at}
        headers |= {f"x-codex-primary-{key}": value for key, value in window.items()}
    return status, {"error": error | {"code": code}}, headers


def name(kind: str) -> str:
    return f"{kind}_{time.time_ns()}"


APIS = {"/messages": anthropic, "/responses": responses, "/chat/completions": chat, ":streamGenerateContent": gemini}
SCRIPT = re.compile(r"(?:HOLD (\w+) )?(?:(SAY|REPLY|CALL|STALL|LIMIT) ([a-z]\w+)|(FAIL) now)")
REPLY = re.compile(r"([\w-]*fleet_reply)\(id\W+([0-9a-f]{8})")
READ = re.compile(r"([\w-]*fleet_read)\(id\W+([0-9a-f]{8})(?:\W+offset=(\d+))?")


class Model(ThreadingHTTPServer):
    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.inputs = []
        self.conversation = ""
        """The latest request in full, as JSON."""
        self.arrivals = {}
        self.calls = {}
        self.replies = {}
        self.reactions = []
        """Pairs of a text and a script. The first pair applies, once, to the next input that contains its text."""
        self.further_cuts = self.cuts_left = 0
        """How many continuations of a `LIMIT` response end at the limit too."""
        self.gates = collections.defaultdict(threading.Event)
        self.outage = ("", 0)
        self.error = None
        """The status and body with which to refuse every request, in any API."""
        self.headers = {}
        """Further headers of every response."""
        self.refused = []
        """The new input of each request that an outage refused. It is not in `inputs`."""
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def __exit__(self, *_):
        for gate in self.gates.values():
            gate.set()
        self.shutdown()
        self.server_close()

    def begin_outage(self, kind, reset_s=0):
        """Refuse requests with one of `ERRORS`. With `reset_s`, it ends by itself at the Unix time that is returned."""
        assert kind in ERRORS
        self.outage = (kind, math.ceil(time.time() + reset_s) if reset_s else 0)
        return self.outage[1]

    def end_outage(self):
        self.error = None
        self.headers = {}
        self.outage = ("", 0)

    def refuse(self, api, request):
        """Return the `refusal` of a request, if there is an outage."""
        kind, resets_at = self.outage
        if not kind or 0 < resets_at <= time.time():
            return None
        if tool_names(request):
            self.refused.append("\n".join(new_input(request)))
        return refusal(api, kind, resets_at)

    def tokens(self, request):
        """Return the input and output tokens to report for a request that has been answered."""
        return 1, 1

    def saw(self, text):
        """Return the new input of each request that contained `text`."""
        return [one for one in self.inputs if text in one]

    def script(self, text):
        """Return the text to search for a script."""
        return self.reactions.pop(0)[1] if self.reactions and self.reactions[0][0] in text else text

    def decide(self, request):
        """Return (final message, tool, arguments), or None for an API error."""
        tools = tool_names(request)
        if not tools:  # a side request, such as the session title
            return "title", "", {}
        text = "\n".join(new_input(request))
        self.arrivals.setdefault(text, time.monotonic())
        self.conversation = json.dumps(request)
        self.inputs.append(text)
        scripts = list(SCRIPT.finditer(self.script(text)))
        if not scripts:
            if self.cuts_left and "[fleettrio " not in text:  # a client may ask the model to continue
                self.cuts_left -= 1
                return f"{CUT_OFF}-again", "", {}
            if rest := READ.search(text):
                return call(tools, rest[1], {"id": rest[2], "offset": int(rest[3] or 0)})
            return "done", "", {}
        gate, verb, word, fails = scripts[-1].groups()
        self.cuts_left = self.further_cuts if verb == "LIMIT" else 0
        if gate:
            self.gates[gate].wait(180)
        if fails:
            return None
        if verb == "SAY":
            return self.replies.get(word, word), "", {}
        if verb == "LIMIT":
            return f"{CUT_OFF}-{word}", "", {}
        if verb == "STALL":
            return f"{UNFINISHED}-{word}\n\nand\n", "", {}
        if verb == "CALL":
            return call(tools, *self.calls[word])
        if told := REPLY.search(text, scripts[-1].end()):
            return call(tools, told[1], {"id": told[2], "text": word})
        return "the frame names no reply tool", "", {}


def classify(request):
    """Allow a fleet tool, if this is the request with which the auto mode of Qwen Code 0.35 reviews one."""
    is_review = tool_names(request) == ["respond_in_schema"] and '"server": "fleet"' in "".join(new_input(request))
    return is_review and ("", "respond_in_schema", {"shouldBlock": False})


def summarise(request):
    """Return a summary, if this is the request of opencode's compaction."""
    return OPENCODE_SUMMARY.search("".join(new_input(request))) and ("## Objective\nsummary", "", {})


def call(tools, tool, arguments):
    offered = [one for one in tools if one == tool or one.endswith(f"__{tool}")]
    offered += [tool] if tool in DEFERRED and "ToolSearch" in tools else []
    return ("", offered[0], arguments) if offered else (f"no tool {tool} in {tools}", "", {})


class Handler(BaseHTTPRequestHandler):
    def log_message(self, *_):
        """Keep the test output free of access logs."""

    def handle(self):
        with contextlib.suppress(ConnectionError):  # an interrupted client hangs up
            super().handle()

    def do_GET(self) -> None:
        self._answer(b'{"data":[],"models":[]}', "application/json")

    def do_HEAD(self) -> None:
        self.do_GET()

    def do_POST(self) -> None:
        request = self.rfile.read(int(self.headers.get("content-length", 0)))
        if error := self.server.error:
            status, body = error
            self._answer(json.dumps(body).encode(), "application/json", status)
            return
        asked = json.loads(request or b"{}")
        api = next((api for end, api in APIS.items() if self.path.partition("?")[0].endswith(end)), None)
        if api is None:
            self._answer(b'{"input_tokens":1}', "application/json")
            return
        if refused := self.server.refuse(api, asked):
            status, body, headers = refused
            self._answer(json.dumps(body).encode(), "application/json", status, headers=headers)
            return
        decision = classify(asked) or summarise(asked) or self.server.decide(asked)
        if decision is None:
            error = {"type": "error", "error": {"type": "invalid_request_error", "message": "scripted failure"}}
            self._answer(json.dumps(error).encode(), "application/json", 400)
            return
        events = api(asked, self.server.tokens(asked), *decision)
        if api is chat and asked.get("stream") is False and decision[1]:
            first = events[0][1]
            choice = {"index": 0, "message": first["choices"][0]["delta"], "finish_reason": "tool_calls"}
            whole = first | {"object": "chat.completion", "choices": [choice]}
            self._answer(json.dumps(whole).encode(), "application/json")
            return
        lines = []
        for event, data in events:
            lines += [f"event: {event}\n"] if event else []
            lines.append(f"data: {data if isinstance(data, str) else json.dumps(data)}\n\n")
        data = "".join(lines).encode()
        stalls_at = data.index(b"\n\n", data.index(UNFINISHED.encode())) + 2 if UNFINISHED in decision[0] else None
        self._answer(data, "text/event-stream", stalls_at=stalls_at)

    def _answer(self, data: bytes, kind: str, status: int = 200, stalls_at: int | None = None, headers=None) -> None:
        self.send_response(status)
        for header, value in (self.server.headers | (headers or {})).items():
            self.send_header(header, str(value))
        self.send_header("content-type", kind)
        self.send_header("content-length", str(len(data)))
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(data[:stalls_at])
        if stalls_at:
            self.rfile.read()  # until the client hangs up
