"""pi."""

from tests.real.harnesses import Facts


def files(url, _work):
    provider = {"baseUrl": f"{url}/v1", "api": "openai-completions", "apiKey": "none", "models": [{"id": "m"}]}
    return {
        ".pi/agent/models.json": {"providers": {"scripted": provider}},
        ".pi/agent/settings.json": {"defaultProvider": "scripted", "defaultModel": "m"},
    }


FACTS = Facts(
    env=lambda _url: {"PI_OFFLINE": "1", "PI_TELEMETRY": "0"},
    files=files,
    shell_call=lambda command: ("bash", {"command": command}),
    prompt=r"\[Extensions\]",
    clear="/new",
    exit="/quit",
    headless="-p",
    wakes_with_draft=True,
    typed=False,
    queued="Fleet message queued",
)
