"""Qwen Code."""

from tests.real.harnesses import Facts

SETTINGS = {
    "$version": 4,  # or the client adds it
    "security": {"auth": {"selectedType": "openai"}},
    "privacy": {"usageStatisticsEnabled": False},
    "general": {"enableAutoUpdate": False},
    # These send the conversation to the model again, which would follow its scripts twice.
    "memory": {"enableManagedAutoMemory": False},
    "ui": {"enableFollowupSuggestions": False},
}


def interrupt(client):
    """Interrupt, and delete the prompt that returns to the composer. Ctrl-C could end the next turn."""
    client.keys("Escape")
    client.wait_screen(r"─\n *> \S")
    client.keys(*["C-u", "BSpace"] * 8)


FACTS = Facts(
    env=lambda url: {"OPENAI_API_KEY": "dummy", "OPENAI_BASE_URL": f"{url}/v1", "OPENAI_MODEL": "scripted"},
    files=lambda _url, _work: {".qwen/settings.json": SETTINGS},
    shell_call=lambda command: ("run_shell_command", {"command": command, "description": "test"}),
    options="--approval-mode default",
    prompt="Type your message",
    interrupt=interrupt,
    headless="-p",
    wakes_with_draft=True,
    queued="1 queued",
    reports_queued=False,
    interrupts_with_draft=False,
    discards_paste=False,
    dialog="Waiting for user confirmation",
    decides=True,
    hook_delays_dialog=True,
)
