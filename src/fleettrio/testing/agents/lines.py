"""A fake agent that reads lines: `python -m fleettrio.testing.agents.lines --log FILE`.

It leaves the terminal in canonical mode, so the kernel buffers each line and there is no bracketed paste. The log has
the format of `fleettrio.testing.agents.composer`: `begun`, then one `turn` per line. FILE.raw records every byte.
"""

import argparse
import json
import os
import sys

PROMPT = "> "


def main() -> None:
    parser = argparse.ArgumentParser(description="Run a fake agent that reads lines from the terminal.")
    parser.add_argument("--log", required=True, help="append events to this file as JSON lines")
    options = parser.parse_args()
    with open(options.log, "a", buffering=1) as log, open(f"{options.log}.raw", "ab", buffering=0) as raw:
        log.write(json.dumps({"event": "begun", "pid": os.getpid()}) + "\n")
        status = "stand-in agent that reads lines"
        while True:
            # Use a single write, so that the status line is never visible without the prompt.
            sys.stdout.write(f"{status}\n{PROMPT}")
            sys.stdout.flush()
            data = os.read(0, 65_536)
            if not data:
                return
            raw.write(data)
            text = data.decode("utf-8", "surrogateescape").rstrip("\n")
            log.write(json.dumps({"event": "turn", "text": text}) + "\n")
            status = f"{len(data)} bytes taken"


if __name__ == "__main__":
    main()
