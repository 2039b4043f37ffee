"""opencode."""

from tests.real.harnesses import Facts


def files(url, _work):
    provider = {"npm": "@ai-sdk/openai-compatible", "options": {"baseURL": f"{url}/v1", "apiKey": "none"}}
    plugin_api = {"dependencies": {"@opencode-ai/plugin": "*"}}
    return {
        ".config/opencode/opencode.json": {
            "model": "scripted/m",
            "provider": {"scripted": provider | {"models": {"m": {"name": "m"}}}},
            "permission": {"bash": "ask"},
        },
        # Without these, opencode fetches its plugin API from npm at start-up.
        ".config/opencode/package.json": plugin_api,
        ".config/opencode/package-lock.json": {"packages": {"": plugin_api}},
        ".config/opencode/node_modules/.keep": "",
    }


def interrupt(client):
    client.wait_screen("esc interrupt")
    client.keys("Escape")
    client.wait_screen("again to interrupt")
    client.keys("Escape")


FACTS = Facts(
    env=lambda _url: {"OPENCODE_DISABLE_AUTOUPDATE": "1", "OPENCODE_DISABLE_MODELS_FETCH": "1"},
    files=files,
    shell_call=lambda command: ("bash", {"command": command, "description": "test"}),
    tool_prefix="fleet_",
    modes=("launch", "setup"),
    prompt="╹▀",
    interrupt=interrupt,
    headless="run",
    queued="QUEUED",
    runs_queued_after_interrupt=False,
    dialog="Permission required",
    decides=True,
    denial_ends_turn=True,
)
