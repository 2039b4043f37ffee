"""The well-known places of credentials. They are closed also outside the home folder, and inside a toolchain."""

import glob
import os
from collections.abc import Iterable, Mapping

from fleettrio.boundary.places import located, moved_and_usual, real

CLAUDE_LOGIN = """$HOME/.claude.json $HOME/.claude.json.backup $CLAUDE_CONFIG_DIR/.claude.json
    $CLAUDE_CONFIG_DIR/.claude.json.backup $CLAUDE_CONFIG_DIR/.credentials.json $CLAUDE_CONFIG_DIR/backups"""
_KNOWN = f"""$XDG_CONFIG_HOME/fleettrio $XDG_STATE_HOME/fleettrio
    $HOME/.ssh $HOME/.gnupg $GNUPGHOME $HOME/.password-store $PASSWORD_STORE_DIR $XDG_DATA_HOME/keyrings
    $HOME/.git-credentials $XDG_CONFIG_HOME/git/credentials $XDG_CONFIG_HOME/gh $GH_CONFIG_DIR $HOME/.pypirc
    $HOME/.aws $AWS_SHARED_CREDENTIALS_FILE $AZURE_CONFIG_DIR $CLOUDSDK_CONFIG $HOME/.kube $KUBECONFIG
    $DOCKER_CONFIG/config.json $XDG_RUNTIME_DIR/containers/auth.json
    {CLAUDE_LOGIN} $CODEX_HOME/auth.json $XDG_DATA_HOME/opencode
    $HOME/.copilot/config.json $HOME/.qwen/oauth_creds.json $HOME/.pi/agent/auth.json"""
_CLIENT_FOLDERS = "$CLAUDE_CONFIG_DIR $CODEX_HOME $XDG_STATE_HOME/opencode"
"""They hold earlier conversations."""
_PUBLIC = """$HOME/.ssh/config $HOME/.ssh/config.d $HOME/.ssh/conf.d $HOME/.ssh/known_hosts
    $HOME/.local/state/fleettrio/launchers"""
_AZURE = ("", "$AZURE_CONFIG_DIR")
_CLOUDS = {
    "bedrock": (
        "$HOME/.aws $AWS_SHARED_CREDENTIALS_FILE $AWS_CONFIG_FILE $AWS_WEB_IDENTITY_TOKEN_FILE $AWS_CA_BUNDLE",
        "$HOME/.aws/sso $HOME/.aws/cli $HOME/.aws/login",
    ),
    "vertex": ("$CLOUDSDK_CONFIG $GOOGLE_APPLICATION_CREDENTIALS", ""),
    "azure": _AZURE,
    "foundry": _AZURE,
}
"""The credentials and the token caches, by a part of the provider's name."""


def known_credentials(env: Mapping[str, str]) -> tuple[str, ...]:
    """Return those that exist, with the targets of the symlinks in such a folder."""
    moved_database = (f"{file}{suffix}" for file in located("$OPENCODE_DB", env) for suffix in ("", "-wal"))
    found = real((*moved_and_usual(_KNOWN, env), *moved_database, *opencode_service_files(env)))
    entries = (entry for folder in found for entry in glob.glob(f"{glob.escape(folder)}/*"))
    return (*found, *real(filter(os.path.islink, entries)))


def opencode_service_files(env: Mapping[str, str]) -> list[str]:
    """Return the settings of opencode's background service, which may not exist yet.

    They have its password, with which an agent could have it run commands outside the boundary.
    """
    files = []
    for folder in moved_and_usual("$XDG_CONFIG_HOME/opencode $OPENCODE_CONFIG_DIR", env):
        files += [f"{folder}/service.json", *glob.glob(f"{glob.escape(folder)}/service-*.json")]
    return files


def client_folders(env: Mapping[str, str]) -> tuple[str, ...]:
    return real(moved_and_usual(_CLIENT_FOLDERS, env))


def public_files(env: Mapping[str, str]) -> list[str]:
    """Return what is no secret in those places. By a public key, ssh selects one of its agent's."""
    [ssh] = located("$HOME/.ssh", env)
    return [*located(_PUBLIC, env), *glob.glob(f"{glob.escape(ssh)}/*.pub")]


def cloud_paths(providers: Iterable[str], env: Mapping[str, str]) -> tuple[list[str], list[str]]:
    """Return the paths that a client of these model providers must read, and those that it must write."""
    chosen = " ".join(providers).lower()
    clouds = [paths for name, paths in _CLOUDS.items() if name in chosen]
    return located(" ".join(read for read, _ in clouds), env), located(" ".join(write for _, write in clouds), env)
