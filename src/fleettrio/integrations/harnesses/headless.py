"""The clients that a run drives through their own non-interactive protocols (`fleettrio.acp.headless`)."""

import re
import subprocess
from collections.abc import Mapping

from fleettrio._util.versions import predates
from fleettrio.integrations.harnesses.opencode.providers import has_provider

HEADLESS_SINCE = {"claude": "2.1.332", "codex": "0.171.0", "opencode": "1.18.33"}
"""The oldest tested version of each. An older one runs in its terminal."""
_VERSION_S = 30.0


def would_use_free_model(client: str, env: Mapping[str, str]) -> bool:
    """Return whether a client would send the project to a provider that its user has not chosen."""
    return client == "opencode" and not has_provider(env)


def too_old(client: str) -> str:
    """Say why a client needs its terminal, or return "". This can take seconds."""
    version = _installed_version(client)
    needed = HEADLESS_SINCE[client]
    return f"{client} {version} is older than {needed}, and so works in a terminal" if predates(version, needed) else ""


def _installed_version(client: str) -> str:
    try:
        done = subprocess.run(
            [client, "--version"], stdin=subprocess.DEVNULL, capture_output=True, timeout=_VERSION_S, check=False
        )
    except OSError, subprocess.TimeoutExpired:
        return ""
    found = re.search(rb"\d+\.\d+\.\d+", done.stdout)
    return found[0].decode() if found else ""
