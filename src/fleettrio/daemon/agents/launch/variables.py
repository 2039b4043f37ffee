"""Record the variables that could select an agent's provider or restrict it, and compare them when it starts again.

A variable matters if it has the prefix of the client or a provider, if the client's settings refer to it, or if its
name or value suggests an endpoint or a restriction.

| At the agent's start | Recorded | When it starts again |
|---|---|---|
| plainly no secret | its value | it is set to that value |
| a credential | a keyed hash | it must be set, and may have changed only if the endpoints have not |
| any other value | a keyed hash | it must be the same, apart from the login in a URL |
| not set | | it is removed |
"""

import contextlib
import os
import re
import shlex
from collections.abc import Collection, Iterator, Mapping, Sequence
from pathlib import Path

import msgspec

from fleettrio._util.environment import inheritable, session_environment
from fleettrio.daemon.agents.launch.records import LaunchRecord, LaunchRecords
from fleettrio.integrations.harnesses import HARNESSES, integration_of
from fleettrio.integrations.harnesses.plain import is_credential, is_plain, words_of
from fleettrio.integrations.harnesses.resume import Resume
from fleettrio.schema.relaunch import Relaunched

SETTINGS = "settings"
"""The reason for which an agent with differences stays away."""
MISSING, CHANGED = "is missing", "has changed"
_OTHER_KEY = "has changed, and may belong to another endpoint: {} differs too"

_NEVER_SECRET = ("HOME", "XDG_CONFIG_HOME", "XDG_DATA_HOME", "NO_PROXY", "no_proxy")
_ANY_PROVIDER = re.compile(
    r"(?:ANTHROPIC|AWS|AZURE|CLAUDE|CLOUDFLARE|CODEX|COPILOT|DASHSCOPE|GEMINI|GOOGLE|OLLAMA|OPENAI|OPENCODE|PI|QWEN"
    r"|VERTEX)_.*|.*_API_KEY|GH_TOKEN|GITHUB_TOKEN|HF_TOKEN"
)
_ENDPOINT = re.compile(r"(?:^|_)(?:API_BASE|BASE_?URL|ENDPOINT|GATEWAY|PROVIDER)(?:_|$)|_HOST$|_CODE_USE_|_USE_VERTEX")
_OTHER_WORDS = frozenset({"APPROVAL", "MODEL", "PERMISSION", "PERMISSIONS", "PROXY", "READONLY", "SANDBOX"})
_UNRELATED = re.compile(
    r"(?:FLEETTRIO|HERDR|VSCODE|CLAUDE_CODE_SESSION)_.*|CLAUDE_CODE_(?:ENTRYPOINT|EXECPATH|SSE_PORT)|CLAUDE_PID|PATH|TERM"
    r"|(?:CARGO|CONDA|COREPACK|DEBUGINFOD|HOMEBREW|NPM|NVM|PIP|RUSTUP|SENTRY|UV|YARN)_.*|GOPROXY",
    re.IGNORECASE,
)
"""Variables of a terminal, an editor or a package manager, which an unattended start often lacks."""
_REFERENCE = re.compile(r"""(?:\{env:|\$\{?|(?:env_?key|env_var|apikey)["']?\s*[:=]\s*["']?)(\w+)""", re.IGNORECASE)
_LOGIN = re.compile(r"^(\w+://)[^/?#\s]*@")
_MAX_FILE_BYTES = 1024 * 1024


def without_login(value: str) -> str:
    return _LOGIN.sub(r"\1", value)


class Restored(msgspec.Struct):
    """The variables with which an agent starts again, if there are no `differences`."""

    env: dict[str, str]
    differences: dict[str, str] = {}
    """What is wrong with each setting that the operator must supply or accept."""
    restored: list[str] = []
    """The variables in which `env` departs from the current environment."""
    endpoints: list[str] = []
    """The current endpoints to accept together with a changed key, which would otherwise go to the earlier ones."""
    unknown: str = ""

    def refusal(self, name: str, remedy: str) -> Relaunched:
        found = ", ".join(f"{setting} {problem}" for setting, problem in self.differences.items())
        accept = shlex.join(f"--accept={setting}" for setting in (*self.differences, *self.endpoints))
        detail = (
            f"it could get another provider or other restrictions: {found}; {remedy}, or accept that with "
            f"`fleettrio relaunch {name} {accept}`"
        )
        printable = detail.encode(errors="replace").decode()
        return Relaunched(name, "failed", SETTINGS, printable, differences=list(self.differences))

    def success(self, name: str, *, is_resumed: bool) -> Relaunched:
        return Relaunched(name, "resumed" if is_resumed else "fresh", detail=self.unknown, restored=self.restored)


class Variables:
    """Applies the rules to an agent that runs `command` in `cwd`. Methods block briefly, and raise `ConfigError`.

    `own` holds the variables that its profile sets on top of the environment. They are neither recorded nor compared.
    """

    def __init__(
        self, records: LaunchRecords, command: Sequence[str], cwd: str, own: Mapping[str, str] | None = None
    ) -> None:
        programs = (os.path.basename(word).partition("-")[0] for word in command)  # also finds `codex-acp`
        harness = next((program for program in programs if program in HARNESSES), "")
        self._resume = integration_of(harness).resume if harness else Resume(arguments=())
        self._records = records
        self._command = command
        self._cwd = cwd
        self._own = own or {}

    def record(self, env: Mapping[str, str]) -> tuple[dict[str, str], dict[str, str]]:
        """Return the values to save, and the hashes of the other variables that matter."""
        names, safe = self._that_matter(env), (*_NEVER_SECRET, *self._resume.variables)
        saved = {name: env[name] for name in names if name in safe or not env[name] or is_plain(name, env[name])}
        return saved, {name: self._hash(env[name]) for name in names if name not in saved}

    def restore(self, record: LaunchRecord | None, env: Mapping[str, str], accept: Collection[str]) -> Restored:
        """Bring `env` into line with `record`, except for the variables in `accept`."""
        skipped = {*accept, *self._own, "PATH"}
        saved = {name: value for name, value in (record.env if record else {}).items() if name not in skipped}
        present = self._that_matter({**env, **saved})
        if record is None or record.hashed is None:
            hashed, removed = {}, set(self._resume.variables if record else ()) - skipped
        else:
            hashed = {name: value for name, value in record.hashed.items() if name not in skipped}
            removed = set(present) - set(hashed) - skipped
        result = Restored({name: value for name, value in env.items() if name not in removed} | saved)
        result.restored = sorted(name for name in {*saved, *removed} if env.get(name) != result.env.get(name))
        if record is None or record.hashed is None:
            current = [name for name in present if name not in (*saved, *removed, *_NEVER_SECRET)]
            result.unknown = (
                "the variables that selected its provider and restrictions are unknown, so check the current ones "
                f"({', '.join(current) or 'none is set'})"
            )
        moved = [name for name in result.restored if _is_endpoint(name, env.get(name) or saved.get(name, ""))]
        for name, expected in hashed.items():
            endpoints = [other for other in moved if self._is_read(other) or words_of(other)[0] == words_of(name)[0]]
            if not env.get(name):
                result.differences[name] = MISSING
            elif self._hash(env[name]) != expected and not is_credential(name):
                result.differences[name] = CHANGED
            elif self._hash(env[name]) != expected and endpoints:
                result.differences[name] = _OTHER_KEY.format(" and ".join(endpoints))
                result.endpoints += [other for other in endpoints if env.get(other) and other not in result.endpoints]
        return result

    def _hash(self, value: str) -> str:
        return self._records.hash(without_login(value))

    def _that_matter(self, env: Mapping[str, str]) -> list[str]:
        candidates = {
            name: value
            for name, value in inheritable(env).items()
            if name not in self._own and name.isascii() and not _UNRELATED.fullmatch(name)
        }
        names = {name for name, value in candidates.items() if self._matters(name, value)}
        texts = (" ".join(self._command), *self._own.values(), *(env[name] for name in names))
        for text in (*texts, *self._settings({**env, **self._own})):
            names |= set(_REFERENCE.findall(text)) & candidates.keys() - session_environment(env).keys()
        return sorted(names)

    def _matters(self, name: str, value: str) -> bool:
        if name in (*_NEVER_SECRET, *self._resume.variables) or self._is_read(name):
            return True
        return not is_credential(name) and (_is_endpoint(name, value) or not _OTHER_WORDS.isdisjoint(words_of(name)))

    def _is_read(self, name: str) -> bool:
        """Return whether the variable belongs to the client, or to a provider that it can use."""
        prefixes = self._resume.prefixes
        return name.startswith(prefixes) if prefixes else _ANY_PROVIDER.fullmatch(name) is not None

    def _settings(self, env: Mapping[str, str]) -> Iterator[str]:
        """Yield the text of each settings file of the client."""
        for template in self._resume.files:
            first, _, rest = template.partition("/")
            path = Path(self._cwd, env.get(first[1:], first) if first.startswith("$") else first, rest)
            with contextlib.suppress(OSError):
                if path.is_file():
                    with path.open("rb") as file:
                        yield file.read(_MAX_FILE_BYTES).decode(errors="replace")


def _is_endpoint(name: str, value: str) -> bool:
    is_url = value.startswith(("http://", "https://", "ws://", "wss://")) and not name.upper().endswith("_PROXY")
    return is_url or _ENDPOINT.search(name.upper()) is not None
