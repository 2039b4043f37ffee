"""GitHub Copilot CLI."""

from tests.real.harnesses import Facts


def env(url):
    return {
        "COPILOT_OFFLINE": "true",
        "COPILOT_PROVIDER_BASE_URL": f"{url}/v1",
        "COPILOT_MODEL": "scripted",
        "COPILOT_AUTO_UPDATE": "false",
    }


def interrupt(client):
    """Interrupt before the first output, and discard the prompt that returns to the composer."""
    client.wait_screen("esc esc")
    client.keys("-l", "\x1b[27u" * 2)  # Escape twice, in one write, because the second is due within 0.5 s
    client.wait_screen("@ files")
    client.keys("C-c")


FACTS = Facts(
    env=env,
    files=lambda _url, work: {".copilot/config.json": {"trustedFolders": [str(work)]}},
    shell_call=lambda command: ("bash", {"command": command, "description": "test"}),
    tool_prefix="fleet-",
    prompt="/ commands",
    interrupt=interrupt,
    headless="-p",
    bypasses_screen=False,
    queued="pending · ↑ recall",
    discards_paste=False,
    dialog="Do you want to run",
)
