"""opencode."""

from tests.real.harnesses import Facts


def files(url, _work):
    provider = {
        "package": "@opencode/ai/providers/openai-compatible",
        "settings": {"baseURL": f"{url}/v1", "apiKey": "none"},
        "models": {"m": {"name": "m"}},
    }
    return {
        ".config/opencode/opencode.json": {
            "model": "scripted/m",
            "providers": {"scripted": provider},
            "permissions": [{"action": "shell", "resource": "*", "effect": "ask"}],
        },
    }


def interrupt(client):
    client.wait_screen("esc interrupt")
    client.keys("Escape")
    client.wait_screen("again to interrupt")
    client.keys("Escape")


FACTS = Facts(
    env=lambda _url: {"OPENCODE_DISABLE_AUTOUPDATE": "1", "OPENCODE_DISABLE_MODELS_FETCH": "1"},
    files=files,
    shell_call=lambda command: ("shell", {"command": command}),
    tool_prefix="fleet_",
    modes=("launch", "setup"),
    own_server="--standalone",
    prompt=r"Build(?: auto)? · m",  # it ignores Enter until it has loaded its model
    interrupt=interrupt,
    headless="run",
    queued=r"(?s)HOLD.*HOLD.*esc interrupt",
    dialog="Permission required",
    decides=True,
    denial_ends_turn=True,
)
