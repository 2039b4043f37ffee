"""A fake `claude -p` or `codex app-server`: `python headless.py COMMAND ARGUMENTS...`.

The shell line COMMAND gets each prompt, and its output is the answer. If that has the word `!unknown`, events of a
later version come first. With `!unfinished`, the turn never ends. `tests/real/test_headless_fake.py` compares its
records with those of the real clients.
"""

import json
import subprocess
import sys
import uuid

__all__ = ("TOKENS", "VERSIONS")

TOKENS = (1_200, 80)
"""The input and output tokens of each turn."""
VERSIONS = {"claude": "2.1.358", "codex": "0.177.4"}
"""The versions that the fakes imitate."""


def write(**record: object) -> None:
    print(json.dumps(record), flush=True)


def answer_to(prompt: str) -> str:
    done = subprocess.run(["sh", "-c", sys.argv[1]], input=prompt, stdout=subprocess.PIPE, text=True, check=False)
    return done.stdout.strip()


def claude(message: object) -> None:
    match message:
        case {"type": "control_request", "request_id": number, "request": {"subtype": str(subtype)}}:
            account = {"tokenSource": "CLAUDE_CODE_OAUTH_TOKEN"}
            results = {
                "initialize": {"account": account, "claude_code_version": VERSIONS["claude"]},
                "mcp_status": {"mcpServers": [{"name": "fleet", "status": "connected"}]},
                "get_settings": {"applied": {"model": "claude-sonnet-5-6"}},
            }
            response = {"subtype": "success", "request_id": number, "response": results.get(subtype, {})}
            write(type="control_response", response=response)
        case {"type": "user", "message": {"content": [{"text": str(prompt)}]}}:
            write(type="system", subtype="init")
            claude_turn(answer_to(prompt))


def claude_turn(answer: str) -> None:
    if "!unknown" in answer:
        write(type="weather", result="rain", message=7)
        write(type="system", subtype="weather")
        write(type="control_request", request_id="w", request={"subtype": "weather"})
        assert json.loads(input())["response"]["subtype"] == "error"
    usage = {"input_tokens": TOKENS[0], "output_tokens": TOKENS[1]}
    content = [{"type": "text", "text": answer}]
    message = {"id": str(uuid.uuid4()), "role": "assistant", "model": "claude-sonnet-5-6", "content": content}
    write(type="assistant", message=message | {"usage": usage}, parent_tool_use_id=None)
    if "!unfinished" not in answer:
        write(type="result", subtype="success", is_error=False, num_turns=1, result=answer)


def codex(message: object, turns: list[str] = []) -> None:  # noqa: B006 - it counts them
    results = {
        "initialize": {"userAgent": f"fleettrio/{VERSIONS['codex']} (Linux)"},
        "account/read": {"account": None, "requiresOpenaiAuth": False},
        "thread/start": {"thread": {"id": "t"}, "model": "gpt-6"},
    }
    assert isinstance(message, dict)
    if "id" in message:
        write(id=message["id"], result=results.get(message["method"].replace("resume", "start"), {}))
    if message["method"] != "turn/start":
        return
    turns.append(turn := str(uuid.uuid4()))
    write(method="turn/started", params={"threadId": "t", "turn": {"id": turn}})
    answer = answer_to(message["params"]["input"][0]["text"])
    if "!unknown" in answer:
        write(method="weather/updated", params=["rain"])
        write(method="item/completed", params={"threadId": "t", "item": {"type": "weather"}})
        write(id="w", method="weather/request", params={})
        assert "error" in json.loads(input())
    write(method="item/completed", params={"threadId": "t", "item": {"type": "agentMessage", "text": answer}})
    last, total = ({"inputTokens": TOKENS[0] * n, "outputTokens": TOKENS[1] * n} for n in (1, len(turns)))
    usage = {"threadId": "t", "turnId": turn, "tokenUsage": {"total": total, "last": last}}
    write(method="thread/tokenUsage/updated", params=usage)
    if "!unfinished" not in answer:
        write(method="turn/completed", params={"threadId": "t", "turn": {"id": turn, "status": "completed"}})


if __name__ == "__main__":
    for line in sys.stdin:
        (codex if "app-server" in sys.argv else claude)(json.loads(line))
