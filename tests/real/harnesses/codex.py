"""Codex."""

import time

from fleettrio.testing.waiting import wait_until
from tests.real.harnesses import Facts


def files(url, work):
    config = (
        'model = "scripted"\nmodel_provider = "scripted"\n'
        'approval_policy = "on-request"\nsandbox_mode = "workspace-write"\n'
        f'[model_providers.scripted]\nname = "scripted"\nbase_url = "{url}/v1"\nwire_api = "responses"\n'
        f'env_key = "SCRIPT_KEY"\n[projects."{work}"]\ntrust_level = "trusted"\n'
    )
    return {".codex/config.toml": config}


def shell_call(command):
    return "exec_command", {"cmd": command, "sandbox_permissions": "require_escalated", "justification": "test"}


def trust_hooks(client, mode):
    def advance():
        """Advance the dialog by one key. Codex discards keys that are pressed while it opens."""
        screen = client.screen()
        if "Hooks need review" in screen:
            client.keys("Enter" if "› 2." in screen else "Down" if "› 1." in screen else "Up")
            time.sleep(0.5)  # for the redraw
        return "trusted_hash" in (client.home / ".codex/config.toml").read_text()

    if mode == "setup":
        client.wait_screen("Hooks need review")
        wait_until("the hooks are trusted", advance)


def expect_outages(client):
    path, retries = client.home / ".codex/config.toml", "request_max_retries = 1\nstream_max_retries = 1\n"
    path.write_text(path.read_text().replace(retries, "").replace("env_key", f"{retries}env_key"))


FACTS = Facts(
    env=lambda _url: {"SCRIPT_KEY": "none"},
    files=files,
    shell_call=shell_call,
    expect_outages=expect_outages,
    modes=("launch", "setup"),
    prompt="› Ask Codex",
    after_start=trust_hooks,
    headless="exec --skip-git-repo-check",
    queued="Messages to be submitted",
    dialog="Would you like to run",
    decides=True,
    hook_delays_dialog=True,
)
