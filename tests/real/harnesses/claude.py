"""Claude Code."""

from tests.real.harnesses import Facts

KEY = "sk-ant-test-0123456789abcdefghij"


def files(_url, work):
    answers = {
        "hasCompletedOnboarding": True,
        "theme": "dark",
        "projects": {str(work): {"hasTrustDialogAccepted": True}},
        "customApiKeyResponses": {"approved": [KEY[-20:]], "rejected": []},
    }
    return {".claude.json": answers}


def expect_outages(client):
    del client.env["ANTHROPIC_API_KEY"]
    client.env |= {"CLAUDE_CODE_OAUTH_TOKEN": "dummy", "CLAUDE_CODE_MAX_RETRIES": "1"}


FACTS = Facts(
    env=lambda url: {
        "ANTHROPIC_BASE_URL": url,
        "ANTHROPIC_API_KEY": KEY,
        "CLAUDE_CODE_DISABLE_NONESSENTIAL_TRAFFIC": "1",
    },
    files=files,
    shell_call=lambda command: ("Bash", {"command": command, "description": "test"}),
    expect_outages=expect_outages,
    modes=("launch", "setup"),
    options="--permission-mode default",
    prompt="❯\xa0",
    headless="-p",
    wakes_with_draft=True,
    queued="Queued ·",
    dialog="Do you want to proceed",
    decides=True,
)
