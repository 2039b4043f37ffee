"""`fleettrio-hook [wait] HARNESS`: the program that a harness runs for its hook events.

It forwards one event to the daemon, prints the response and exits. Only the daemon interprets events, so a newer daemon
needs no new hook.

Invariants:
1. It never obstructs the harness. If the daemon is absent or unresponsive, or its response is unreadable, the hook
   prints nothing and exits 0. The daemon has `ALIVE_S` to answer the greeting (override it with
   `FLEETTRIO_HOOK_ALIVE_S` on a busy machine), and then `ANSWER_S` to answer the event.
2. It starts in a few milliseconds, usually without `site` (see `hook_script`). It imports only built-in modules: no
   `json`, `re`, `os` or `__future__` and, from fleettrio, only `locations`. Text is therefore sent as base64, and the
   response is parsed by searching for quotes. Input is parsed only if it is too large for the daemon, in order to drop
   its largest fields or shorten the final output.
3. `wait` runs until the daemon has a message that wakes the agent, and survives daemon restarts. It exits when its
   parent does. An intermediate shell may outlive the harness, so it also exits when its standard error has no reader.
4. An agent's event that the daemon did not answer is saved to a file, which the daemon replays (`hooks.spool`).
   That is impossible with `FLEETTRIO_SOCKET`. The daemon cannot read the transcript then either, so the hook parses
   the event that ends a turn, and sends the transcript's end with it, after the earlier lines that may be prompts.
5. With `FLEETTRIO_HOOK_DECIDES` set, the daemon may ask the hook to wait for the decision on a permission request. The
   hook then writes a newline to its standard error. Without the daemon there is no decision, but if asked to, the hook
   reports the event to the next daemon and waits again.
"""

import _socket
import posix
import sys
from binascii import Error, a2b_base64, b2a_base64
from time import monotonic, monotonic_ns, sleep

from fleettrio._util.locations import SOCKET_VARIABLE, connect_client, getenv, socket_path

ALIVE_S = 0.15
SHARED_ALIVE_S = 2.0
"""The same with `FLEETTRIO_SOCKET`, where the daemon may be across a network and a missed event is lost."""
ANSWER_S = 5.0
PARENT_POLL_S = 2.0
"""The interval at which a waiting hook checks that its harness is still running."""
RETRY_S = (0.2, 5.0)
"""The initial and maximum delay between reconnection attempts."""
INPUT_LIMIT = 1472 * 1024
"""The maximum number of input bytes to forward. The daemon would refuse a longer line."""
OUTPUT_FIELDS = ("last_assistant_message", "output", "words")
"""The harnesses' names for the agent's final output."""
READ_LIMIT = 16 * 1024 * 1024
"""Input of more than this many bytes is ignored, because parsing it would take too long."""
ANSWER_LIMIT = 4 * 1024 * 1024
TAIL_BYTES, TAIL_DELAY_S = 1024 * 1024, 0.2
"""The maximum size of a transcript's tail, and the delay before reading it. Harnesses write about 0.1 s late."""
TAIL_WAIT_S = 2.5
"""How long to wait for the final output to appear in that tail."""
EARLIER_BYTES = 256 * 1024 * 1024
"""How far before that tail to search for prompts."""
EARLIER_LINE_END = b"\0"
"""What ends each of those lines. They so become part of the tail's cut first line, which other readers skip."""
PROMPT_TYPES = rb"user|queued_command|hook_additional_context|UserMessage|user_message|task_started|HookPrompt"
HEAD_BYTES = 4_096
"""How much of an event is searched for its session."""
SPOOL_LIMIT = 256
"""Saved events. Tool results may fill a quarter, which leaves room for the ends of turns."""
FORWARDED_VARIABLES = (
    "TMUX",
    "TMUX_PANE",
    "HERDR_PANE_ID",
    "CLAUDE_PID",
    "CLAUDE_CODE_SESSION_ID",
    "QWEN_CODE_LAUNCHER_PID",
)


def main() -> None:
    """Run the hook and exit with 0, or with 2 if the daemon wants to wake the agent."""
    code = 0
    try:
        code = _run(sys.argv[1:])
    except OSError, ValueError, LookupError, RecursionError, Error, KeyboardInterrupt:
        code = 0
    posix._exit(code)  # skip interpreter shutdown, which takes longer than the hook itself


def _run(arguments: list[str]) -> int:
    waits = arguments[:1] == ["wait"]
    names = arguments[1:] if waits else arguments
    if len(names) != 1 or names[0].startswith("-") or not names[0].replace("-", "").isalnum():
        posix.write(2, b"usage: fleettrio-hook [wait] HARNESS, with the hook's input on stdin\n")
        return 0
    stamp = f"{monotonic_ns():020}"
    payload = _read_stdin()
    if len(payload) > INPUT_LIMIT:
        payload = _drop_largest_fields(payload)
    tail = _transcript_tail(payload) if b'"Stop' in payload and getenv(SOCKET_VARIABLE) and not waits else b""
    request = _request("hook.wait" if waits else "hook", names[0], payload, stamp, tail)
    if waits:
        return (
            0
            if names[0] == "claude" and _is_headless()
            else _print_response(_call_and_wait(request, _is_agent(payload)))
        )
    try:
        response = _call(request, _alive_s(), ANSWER_S)
    except OSError:
        response = b""
    if b'"result":' not in response and not getenv(SOCKET_VARIABLE):
        _spool(f"{stamp}.{names[0]}", payload)
    while wait_s := int(response.partition(b'"wait_s":')[2].partition(b"}")[0].partition(b",")[0] or 0):
        decision = _await_decision(_request("hook.decision", names[0], payload, stamp), wait_s)
        is_lost = decision is None and b'"repeats":true' in response
        response = _call_and_wait(request, True) if is_lost else decision or b""
    return _print_response(response)


def _is_headless() -> bool:
    """Return whether this is `claude -p`, which would block on a waiting hook."""
    attended = getenv("CLAUDE_CODE_SESSION_ATTENDED")
    return attended == "0" if attended else getenv("CLAUDE_CODE_ENTRYPOINT").startswith("sdk")


def _socket_path() -> str:
    return socket_path({"FLEETTRIO_HOME": getenv("FLEETTRIO_HOME"), SOCKET_VARIABLE: getenv(SOCKET_VARIABLE)})


def _spool_folder() -> str:
    return _socket_path().rpartition("/")[0] + "/hooks/"


def _is_agent(payload: bytes) -> bool:
    """Return whether the event may be an agent's, without asking the daemon."""
    if b"FLEETTRIO_TOKEN" in posix.environ or b"[fleettrio " in payload:
        return True
    try:
        if _has_saved_event(payload):  # first: the daemon lists a session before it deletes its events
            return True
        with open(_spool_folder() + "sessions", "rb") as sessions:
            return any(session in payload for session in sessions.read().split())
    except OSError:
        return False


def _has_saved_event(payload: bytes) -> bool:
    """Return whether an earlier event of this session is saved. It may be the first, so that no daemon knows it."""
    session = payload[:HEAD_BYTES].partition(b'"session')[2].split(b'"')[2:3]
    for name in posix.listdir(_spool_folder()) if session and len(session[0]) >= 16 else ():
        try:
            if name[:20].isdigit():
                with open(_spool_folder() + name, "rb") as event:
                    if b'"%s"' % session[0] in event.read(HEAD_BYTES):
                        return True
        except FileNotFoundError:
            continue
    return False


def _spool(name: str, payload: bytes) -> None:
    is_result = b'"tool_use_id":' in payload or b'"tool_result":' in payload
    folder, limit = _spool_folder(), SPOOL_LIMIT // 4 if is_result else SPOOL_LIMIT
    if _is_agent(payload) and sum(saved[0].isdigit() for saved in posix.listdir(folder)) < limit:
        with open(posix.open(f"{folder}.{name}", posix.O_WRONLY | posix.O_CREAT | posix.O_EXCL, 0o600), "wb") as file:
            file.write(payload)
        posix.rename(f"{folder}.{name}", folder + name)


def _transcript_tail(payload: bytes) -> bytes:
    """Return as much of the transcript's end as fits beside the event, if that ends a turn."""
    from json import dumps, loads

    match loads(payload):
        case {"hook_event_name": "Stop" | "StopFailure", "transcript_path": str(path)} as event:
            size = min(TAIL_BYTES, INPUT_LIMIT - len(payload))
            output = str(event.get("last_assistant_message") or "").rstrip()[-40:]
            ends = [dumps(output, ensure_ascii=escapes)[1:-1].encode("utf-8", "replace") for escapes in (False, True)]
            try:
                sleep(TAIL_DELAY_S)
                fd = posix.open(path, posix.O_RDONLY | posix.O_NONBLOCK)
                try:
                    return _read_tail(fd, size, ends)
                finally:
                    posix.close(fd)
            except OSError:
                pass
    return b""


def _read_tail(fd: int, size: int, ends: list[bytes]) -> bytes:
    deadline = monotonic() + TAIL_WAIT_S
    while True:
        length = posix.fstat(fd).st_size
        start = 0 if length <= size else length - size * 3 // 4
        tail = posix.pread(fd, length - start, start)
        if any(end in tail.rpartition(b'"role":"user"')[2] for end in ends) or monotonic() > deadline:
            return _prompts_before(fd, start, size - len(tail)) + tail
        sleep(TAIL_DELAY_S)


def _prompts_before(fd: int, offset: int, limit: int) -> bytes:
    """Return the last `limit` bytes of the lines that begin before `offset` and may be prompts."""
    import re

    prompt = re.compile(rb'"type": ?"(?:%s)"' % PROMPT_TYPES)
    result = re.compile(rb'"type": ?"tool_result"')
    found = bytearray()
    with open(fd, "rb", closefd=False) as file:
        file.seek(max(0, offset - EARLIER_BYTES))
        while file.tell() < offset and (line := file.readline()):
            if prompt.search(line) and not result.search(line):
                found += line.rstrip() + EARLIER_LINE_END
                del found[: max(0, len(found) - limit)]
    return bytes(found)


def _request(method: str, harness: str, payload: bytes, stamp: str, tail: bytes = b"") -> bytes:
    """Build two request lines: a greeting, which a live daemon answers immediately, and the event."""
    token = getenv("FLEETTRIO_TOKEN")
    safe_token = token if token.replace("-", "").replace("_", "").isalnum() and len(token) <= 256 else ""
    names = (name.encode() for name in FORWARDED_VARIABLES)
    env = b"\0".join(name + b"=" + posix.environ[name][:4096] for name in names if name in posix.environ)
    env += b"\0STAMP=" + stamp.encode()
    if getenv("FLEETTRIO_HOOK_DECIDES"):
        env += b"\0DECIDES=1\0HEADLESS=%d" % (harness == "claude" and _is_headless())
    hello = f'{{"jsonrpc":"2.0","id":1,"method":"hello","params":{{"token":"{safe_token}"}}}}\n'
    head = f'{{"jsonrpc":"2.0","id":2,"method":"{method}","params":{{"harness":"{harness}","input":"'
    rest = b'","transcript":"' + _base64(tail) if tail else b""
    return b"".join((hello.encode(), head.encode(), _base64(payload), b'","env":"', _base64(env), rest, b'"}}\n'))


def _alive_s() -> float:
    try:
        return min(float(getenv("FLEETTRIO_HOOK_ALIVE_S")), ANSWER_S)
    except ValueError:
        return SHARED_ALIVE_S if getenv(SOCKET_VARIABLE) else ALIVE_S


def _call(request: bytes, alive_s: float, answer_s: float) -> bytes:
    """Send the request and return the response, empty if the daemon hangs up. Raise OSError if absent or too slow."""
    connection = _socket.socket(_socket.AF_UNIX, _socket.SOCK_STREAM)
    try:
        _connect(connection, request, alive_s)
        buffer, deadline = b"", monotonic() + alive_s
        while buffer.count(b"\n") < 2 and len(buffer) < ANSWER_LIMIT:
            connection.settimeout(max(deadline - monotonic(), 0.001))
            chunk = connection.recv(65_536)
            if not chunk:
                return b""
            if b"\n" not in buffer and b"\n" in chunk:
                deadline = monotonic() + answer_s
            buffer += chunk
        return buffer.split(b"\n")[1]
    finally:
        connection.close()


def _call_and_wait(request: bytes, is_agent: bool) -> bytes:
    """Wait indefinitely for the response, reconnecting as needed. Return an empty one if the harness exits."""
    parent, pause_s = posix.getppid(), RETRY_S[0]
    while _is_harness_alive(parent):
        began = monotonic()
        connection = _socket.socket(_socket.AF_UNIX, _socket.SOCK_STREAM)
        try:
            _connect(connection, request, ANSWER_S)
            is_agent = True  # or the daemon answers at once
            response = _listen(connection, parent)
        except OSError:
            response = None
        finally:
            connection.close()
        if response is not None or not is_agent:  # other sessions would gather a process per turn while no daemon runs
            return response or b""
        pause_s = RETRY_S[0] if monotonic() - began > RETRY_S[1] else min(pause_s * 2, RETRY_S[1])
        sleep(pause_s)
    return b""


def _await_decision(request: bytes, wait_s: int) -> bytes | None:
    """Return the response; None if the daemon is gone, or empty if the harness is or time is up."""
    connection = _socket.socket(_socket.AF_UNIX, _socket.SOCK_STREAM)
    try:
        _connect(connection, request, ANSWER_S)
        posix.write(2, b"\n")
        return _listen(connection, posix.getppid(), 1, monotonic() + wait_s + ANSWER_S)
    except OSError:
        return None
    finally:
        connection.close()


def _listen(connection: _socket.socket, parent: int, output: int = 2, until: float = float("inf")) -> bytes | None:
    """Return the second response line; None if the daemon disconnects, or empty if the harness exits or time is up."""
    buffer = b""
    connection.settimeout(PARENT_POLL_S)
    while buffer.count(b"\n") < 2 and len(buffer) < ANSWER_LIMIT:
        try:
            chunk = connection.recv(65_536)
        except TimeoutError:
            if not _is_harness_alive(parent, output) or monotonic() > until:
                return b""
            continue
        if not chunk:
            return None
        buffer += chunk
    return buffer.split(b"\n")[1]


def _is_harness_alive(parent: int, output: int = 2) -> bool:
    """Return whether the parent process is still running and the file descriptor `output` still has a reader."""
    import select  # only the waiting hook needs it

    reader = select.poll()
    reader.register(output, 0)
    return posix.getppid() == parent and not any(
        events & (select.POLLERR | select.POLLHUP) for _, events in reader.poll(0)
    )


def _connect(connection: _socket.socket, request: bytes, limit_s: float) -> None:
    connection.settimeout(limit_s)
    connect_client(connection, _socket_path())
    connection.sendall(request)


def _print_response(response: bytes) -> int:
    """Print the output in the daemon's response and return the exit code that it requests."""
    if b'"result":' not in response:
        return 0
    for name, file in ((b"stdout", 1), (b"stderr", 2)):
        text = a2b_base64(response.partition(b'"' + name + b'":"')[2].partition(b'"')[0])
        while text:
            text = text[posix.write(file, text) :]
    code = response.partition(b'"code":')[2][:1]
    return int(code) if code in b"02" and code else 0


def _read_stdin() -> bytes:
    """Read all of standard input. Raise ValueError if it exceeds `READ_LIMIT`."""
    parts, size = [], 0
    while chunk := posix.read(0, 1 << 16):
        size += len(chunk)
        if size > READ_LIMIT:
            raise ValueError("too long")
        parts.append(chunk)
    return b"".join(parts)


def _drop_largest_fields(payload: bytes) -> bytes:
    """Drop the largest fields of a JSON object, usually a tool result, until it fits in `INPUT_LIMIT`.

    The final output is cut instead, with a mark. Raise ValueError if the input is not a JSON object.
    """
    from json import JSONDecoder

    text, at, fields = payload.decode(), 0, list[bytes]()
    decode = JSONDecoder().raw_decode
    while text[begin := _skip(" \t\r\n{,", text, at)] != "}":
        name, at = decode(text, begin)
        value, at = decode(text, _skip(" \t\r\n:", text, at))
        is_output = name in OUTPUT_FIELDS and isinstance(value, str)
        fields.append(_output_field(name, value) if is_output else text[begin:at].encode())
    kept, size = list[bytes](), 1
    for field in sorted(fields, key=len):
        size += len(field) + 1
        if size > INPUT_LIMIT:
            break
        kept.append(field)
    return b"{" + b",".join(kept) + b"}"


def _output_field(name: str, output: str) -> bytes:
    """Encode the final output so that it leaves room for the small fields."""
    from json import dumps

    from fleettrio._util.answers import MAX_BODY_BYTES, fit_answer

    data, limit = output.encode("utf-8", "replace"), MAX_BODY_BYTES
    while len(value := dumps(fit_answer(data, limit).decode(), ensure_ascii=False).encode()) > INPUT_LIMIT - 65_536:
        limit = limit * 3 // 4
    return b'"%s":%s' % (name.encode(), value)


def _skip(characters: str, text: str, at: int) -> int:
    while text[at] in characters:
        at += 1
    return at


def _base64(data: bytes) -> bytes:
    return b2a_base64(data, newline=False)
