"""A worker for `answering.py`: `answering_program.py FOLDER once|stream|acp`. It imports little, to start quickly.

It adds each task's name to FOLDER/runs, waits while FOLDER/hold exists, and adds the name to FOLDER/finished.
"""

import json
import os
import re
import sys
import time

FOLDER, MODE = sys.argv[1:3]


def work(text):
    name, padding = re.search(r"(task-[0-9a-f]{8})(?: pad (\d+))?", text).groups()
    note("runs", name)
    while os.path.exists(f"{FOLDER}/hold"):
        time.sleep(0.02)
    note("finished", name)
    return f"done {name}" + "." * int(padding or 0)


def note(log, name):
    with open(f"{FOLDER}/{log}", "a") as file:
        file.write(f"{name}\n")


def emit(**message):
    print(json.dumps(message), flush=True)


def serve_acp(request):
    result = {"protocolVersion": 1, "sessionId": "s", "agentInfo": {"name": "fleettrio", "version": "1.0"}}
    if request["method"] == "session/prompt":
        content = {"type": "text", "text": work(request["params"]["prompt"][0]["text"])}
        update = {"sessionUpdate": "agent_message_chunk", "content": content}
        emit(jsonrpc="2.0", method="session/update", params={"sessionId": "s", "update": update})
        result = {"stopReason": "end_turn"}
    emit(jsonrpc="2.0", id=request["id"], result=result)


if MODE == "once":
    print(work(sys.stdin.read()), end="")
for line in sys.stdin:
    if MODE == "acp":
        serve_acp(json.loads(line))
    else:  # without `began`, so that only its result shows that it has the task
        emit(type="result", text=work(json.loads(line)["text"]))
