"""The variables that steer Claude Code itself. A run fixes them, or a project's settings could redirect its login.

Only the settings on its command line take precedence over a project's, and those cannot leave a variable as it is.
"""

import contextlib
import json
import os
import selectors
import shutil
import signal
import subprocess
import time
from collections.abc import Mapping
lazy import tempfile

from fleettrio._util.processes import arguments_of, descendants_of, environment_of, signal_all
from fleettrio.errors import ConfigError
from fleettrio.integrations.harnesses.claude.settings import (
    GLOBAL_CONFIG,
    PROJECT_SETTINGS,
    PROVIDERS,
    SETTINGS,
    providers,
)
from fleettrio.integrations.harnesses.unattended import Unattended

_ADDRESSES = """ANTHROPIC_BASE_URL ANTHROPIC_UNIX_SOCKET ANTHROPIC_AWS_BASE_URL ANTHROPIC_BEDROCK_BASE_URL
    ANTHROPIC_BEDROCK_MANTLE_BASE_URL ANTHROPIC_FOUNDRY_BASE_URL ANTHROPIC_FOUNDRY_RESOURCE
    ANTHROPIC_GOOGLE_CLOUD_BASE_URL ANTHROPIC_VERTEX_BASE_URL CLAUDE_CODE_API_BASE_URL CLAUDE_CODE_CUSTOM_OAUTH_URL"""
_SWITCHES = """CLAUDE_CODE_USE_ANTHROPIC_AWS CLAUDE_CODE_USE_ANTHROPIC_GOOGLE_CLOUD CLAUDE_CODE_USE_GATEWAY
    CLAUDE_CODE_USE_MANTLE"""
_LOGINS = "ANTHROPIC_API_KEY ANTHROPIC_AUTH_TOKEN ANTHROPIC_CUSTOM_HEADERS CLAUDE_CODE_OAUTH_TOKEN"
_PROXIES = """HTTPS_PROXY HTTP_PROXY ALL_PROXY NO_PROXY https_proxy http_proxy all_proxy no_proxy
    CLAUDE_CODE_HTTPS_PROXY CLAUDE_CODE_HTTP_PROXY CLAUDE_CODE_PROXY_URL"""
_CERTIFICATES = """NODE_EXTRA_CA_CERTS NODE_TLS_REJECT_UNAUTHORIZED SSL_CERT_FILE SSL_CERT_DIR CLAUDE_CODE_CERT_STORE
    CLAUDE_CODE_CLIENT_CERT CLAUDE_CODE_CLIENT_KEY"""
_CODE = "NODE_OPTIONS BUN_OPTIONS LD_PRELOAD LD_AUDIT LD_LIBRARY_PATH BASH_ENV CLAUDE_CODE_SHELL"
"""What these load would run before the shell prefix, with the client's own rights."""
_STEERING = (*PROVIDERS, *f"{_ADDRESSES} {_SWITCHES} {_LOGINS} {_PROXIES} {_CERTIFICATES} {_CODE}".split())
_AWS = ("AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_BEDROCK", "AWS_ENDPOINT_URL_BEDROCK_RUNTIME", "AWS_ENDPOINT_URL_STS")
"""They steer it only with Bedrock. Otherwise they are the project's business."""
_NO_SETTINGS = "--setting-sources="
_PROBE = ("-p", "--input-format=stream-json", "--output-format=stream-json", "--verbose", "--bare", _NO_SETTINGS)
_HELLO = {"type": "control_request", "request_id": "1", "request": {"subtype": "initialize"}}
_PROBE_S = 60.0


def fixed_variables(session: Unattended) -> dict[str, str]:
    """Return the values that it would have without a project. May take a second, and raise `ConfigError`."""
    own = session.without_project()
    values = dict.fromkeys(_names(session), "")
    started_with = _environment(session)
    values |= {name: started_with[name] for name in values if name in started_with}
    for table in own.values("env", (GLOBAL_CONFIG, *SETTINGS)):
        if isinstance(table, dict):
            values |= {name: str(table[name]) for name in values if name in table}
    return values


def ignored_variables(session: Unattended) -> list[str]:
    """Return those that the project's settings try to set."""
    return sorted({*session.merged("env", PROJECT_SETTINGS)} & {*_names(session)})


def _names(session: Unattended) -> tuple[str, ...]:
    return (*_STEERING, *_AWS) if "CLAUDE_CODE_USE_BEDROCK" in providers(session) else _STEERING


def _environment(session: Unattended) -> Mapping[str, str]:
    """Return the variables with which it starts. A wrapper may set some, such as the address of a company's gateway."""
    program = shutil.which("claude", path=session.env.get("PATH"))
    sets_none = session.run_folder / "claude-wrapper-sets-none"
    if not program or not _is_wrapper(program) or sets_none.exists():
        return session.env

    found = _probe(program, session.env)
    if all(found.get(name) == session.env.get(name) for name in (*_STEERING, *_AWS)):
        sets_none.touch()
    return found


def _is_wrapper(program: str) -> bool:
    """Return whether it is a script, or the shim of a version manager."""
    resolved = os.path.realpath(program)
    with contextlib.suppress(OSError), open(resolved, "rb") as file:
        return file.read(2) == b"#!" or "claude" not in resolved
    return True


def _probe(program: str, env: Mapping[str, str]) -> dict[str, str]:
    """Start it without settings or a login, and read the variables of its process once that responds."""
    pipe, null = subprocess.PIPE, subprocess.DEVNULL
    with (
        tempfile.TemporaryDirectory(prefix="fleettrio-", ignore_cleanup_errors=True) as folder,
        subprocess.Popen(
            [program, *_PROBE],
            stdin=pipe,
            stdout=pipe,
            stderr=null,
            cwd=folder,
            env={**env, "CLAUDE_CONFIG_DIR": folder},
        ) as process,
    ):
        has_responded = _greet(process)
        tree = [process.pid, *descendants_of(process.pid)]
        clients = [pid for pid in tree if _NO_SETTINGS in arguments_of(pid)]
        found = environment_of(clients[-1]) if has_responded and clients else {}
        signal_all(tree, signal.SIGKILL)
    if not found:
        problem = f"cannot tell which variables {program} gives Claude Code, since `claude -p` does not respond"
        raise ConfigError([f"{problem}; make that work, or put Claude Code itself first on the PATH"])
    return found


def _greet(process: subprocess.Popen[bytes]) -> bool:
    assert process.stdin
    assert process.stdout
    with contextlib.suppress(BrokenPipeError):
        os.write(process.stdin.fileno(), json.dumps(_HELLO).encode() + b"\n")
    deadline = time.monotonic() + _PROBE_S
    output = b""
    with selectors.DefaultSelector() as selector:
        selector.register(process.stdout, selectors.EVENT_READ)
        while b"control_response" not in output:
            is_ready = selector.select(deadline - time.monotonic())
            if not (is_ready and (more := os.read(process.stdout.fileno(), 2**16))):
                return False
            output += more
    return True
