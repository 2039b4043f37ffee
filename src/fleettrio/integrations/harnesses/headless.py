"""The clients that a run drives through their own non-interactive protocols (`fleettrio.acp.headless`)."""

from collections.abc import Mapping

from fleettrio.integrations.harnesses.opencode.providers import has_provider

HEADLESS_CLIENTS = ("claude", "codex", "opencode")


def would_use_free_model(client: str, env: Mapping[str, str]) -> bool:
    """Return whether a client would send the project to a provider that its user has not chosen."""
    return client == "opencode" and not has_provider(env)
