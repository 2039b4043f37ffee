"""A fake agent that reads one message per line: `python -m fleettrio.testing.agents.talker --log FILE [options]`.

It uses the `lines` protocol of `fleettrio.transports.stream` or, with `--stream-json`, the protocol of `claude -p
--input-format stream-json`. Each turn ends with the output `--answer`, immediately or, with `--hold`, on SIGUSR2. With
`--deaf` it never reads its input.

The log has one JSON object per line, whose `event` is `begun` (with `pid`), `turn` (with `text`) or `over`.
"""

import argparse
import json
import os
import select
import signal
import sys


def text_of(message: dict[str, object], *, is_claude: bool) -> str:
    """Extract the text from an input message."""
    if not is_claude:
        return str(message["text"])
    inner = message["message"]
    assert isinstance(inner, dict)
    return "".join(part["text"] for part in inner["content"])


def main() -> None:
    parser = argparse.ArgumentParser(description="Run a fake agent that reads one JSON message per line.")
    parser.add_argument("--log", required=True, help="append events to this file as JSON lines")
    parser.add_argument("--answer", default="done", help="final output of every turn")
    parser.add_argument("--stream-json", action="store_true", help="use the stream-json protocol of Claude Code")
    parser.add_argument("--hold", action="store_true", help="keep each turn running until SIGUSR2")
    parser.add_argument("--deaf", action="store_true", help="never read standard input")
    parser.add_argument("--fail", action="store_true", help="end every turn with an error")
    options = parser.parse_args()
    wake, wake_in = os.pipe()
    os.set_blocking(wake_in, False)
    signal.set_wakeup_fd(wake_in)
    signal.signal(signal.SIGUSR2, lambda *_: None)

    def log_event(event: str, **fields: object) -> None:
        with open(options.log, "ab") as log:
            log.write(json.dumps({"event": event, **fields}).encode() + b"\n")

    def emit(message: dict[str, object]) -> None:
        sys.stdout.write(json.dumps(message) + "\n")
        sys.stdout.flush()

    def finish() -> None:
        log_event("over")
        claude = {"result": options.answer, "is_error": options.fail, "subtype": "success", "session_id": "s-1"}
        plain = {"text": options.answer, "error": options.fail}
        emit({"type": "result", **(claude if options.stream_json else plain)})

    print("a line that is not a message")
    log_event("begun", pid=os.getpid())
    pending, is_busy = b"", False
    while True:
        ready, _, _ = select.select([wake] if options.deaf else [0, wake], [], [])
        if wake in ready:
            os.read(wake, 64)
            if is_busy:
                is_busy = False
                finish()
        if 0 in ready:
            data = os.read(0, 65_536)
            if not data:
                return
            *lines, pending = (pending + data).split(b"\n")
            for line in lines:
                log_event("turn", text=text_of(json.loads(line), is_claude=options.stream_json))
                emit({"type": "system", "subtype": "init"} if options.stream_json else {"type": "began"})
                is_busy = options.hold
                if not is_busy:
                    finish()


if __name__ == "__main__":
    main()
