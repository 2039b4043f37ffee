"""Nothing that a confined agent writes widens a later boundary. The home is outside `/tmp`, which is writable."""

import json
import os
import subprocess
import tempfile
from pathlib import Path

import pytest

from fleettrio.core.model.permit import Permit
from fleettrio.daemon.agents.launch.errors import LaunchError
from fleettrio.errors import ConfigError
from fleettrio.integrations.harnesses.claude import launch as claude
from fleettrio.integrations.harnesses.confinement import confined
from fleettrio.integrations.harnesses.unattended import Unattended
from tests.e2e.network import OUTSIDE_TMP

READ_KEY = "cat ~/.aws/credentials"
RECENT = ".local/state/opencode/model.json"
SELECTIONS = {
    "claude": (".claude/settings.json", "{}", '{"env": {"CLAUDE_CODE_USE_BEDROCK": "1"}}'),
    "codex": (".codex/config.toml", "", 'model_provider = "amazon-bedrock"'),
    "opencode": (
        RECENT,
        *(json.dumps({"recent": [{"providerID": name, "modelID": "x"}]}) for name in ("other", "amazon-bedrock")),
    ),
}
"""A file that the client can write, its text without Bedrock, and its text with it."""


@pytest.fixture
def home():
    with tempfile.TemporaryDirectory(prefix="ft-", dir=OUTSIDE_TMP) as name:
        home = Path(name).resolve()
        write(home / ".aws/credentials", "key")
        write(home / ".config/opencode/opencode.json", '{"provider": {"amazon-bedrock": {}, "other": {}}}')
        (home / "run/checkouts/one").mkdir(parents=True)
        yield home


def write(file, text):
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(text)


def session_in(home, env=(), **permit):
    checkout = home / "run/checkouts/one"
    env = {"HOME": str(home), "FLEETTRIO_HOME": f"{home}/fleettrio", "PATH": os.defpath, **dict(env)}
    return Unattended(Permit(journal="journal", **permit), checkout, checkout, env)


def output(argv, session):
    return subprocess.run(argv, cwd=session.cwd, env=session.env, capture_output=True, text=True).stdout


def as_client(client, session, line):
    return output(confined(client, ["sh", "-c", line], session), session)


def test_a_provider_that_a_client_selects_opens_nothing_until_the_operator_confirms_it(home):
    for client, (file, without, with_bedrock) in SELECTIONS.items():
        session = session_in(home)
        record = session.paths.state_dir / f"providers/{client}.json"
        write(home / file, with_bedrock)
        assert [as_client(client, session, READ_KEY) for _ in range(2)] == ["key", "key"]

        write(home / file, without)
        assert as_client(client, session, f"echo '{with_bedrock}' > ~/{file}; rm {record}; {READ_KEY}") == ""
        for _ in range(2):
            with pytest.raises(ConfigError, match=f"needs {home}/.aws; .* remove {record}"):
                as_client(client, session, READ_KEY)
        assert as_client(client, session_in(home, read=(f"{home}/.aws",)), READ_KEY) == "key"

        record.unlink()
        assert as_client(client, session, READ_KEY) == "key"


def test_the_operators_variable_or_model_needs_no_confirmation_and_gives_none(home):
    given = {
        "claude": session_in(home, {"CLAUDE_CODE_USE_BEDROCK": "1"}),
        "opencode": session_in(home, model="amazon-bedrock/x"),
    }
    for client, session in given.items():
        file, without, with_bedrock = SELECTIONS[client]
        write(home / file, without)
        assert [as_client(client, each, READ_KEY) for each in (session, session_in(home), session)] == [
            "key",
            "",
            "key",
        ]
        write(home / file, with_bedrock)
        with pytest.raises(ConfigError):
            as_client(client, session_in(home), READ_KEY)


def test_the_operators_symlinks_and_a_provider_that_needs_no_hidden_file_are_not_refused(home):
    for name in ("cache", "big"):
        (home / "disk" / name).mkdir(parents=True)
    (home / ".cache").symlink_to("disk/cache")
    (home / ".cache/uv").symlink_to(home / "disk/big")
    assert as_client("codex", session_in(home), "touch ~/.cache/a && echo done") == "done\n"
    session = session_in(home, {"UV_CACHE_DIR": f"{home}/.cache/uv"}, write=(f"{home}/disk/big",))
    assert as_client("codex", session, "touch $UV_CACHE_DIR/a && echo done") == "done\n"

    for provider in ("openai", "ollama", "azure"):
        write(home / ".codex/config.toml", f'model_provider = "{provider}"')
        assert as_client("codex", session_in(home), f"{READ_KEY}; echo started") == "started\n"


def test_a_symlink_in_place_of_an_opened_folder_opens_nothing(home):
    folder, indirect = home / ".cache/tool/data", (f"{home}/indirect",)
    (home / "indirect").symlink_to(".cache/tool/data")
    for options in ({"env": {"UV_CACHE_DIR": str(folder)}}, {"write": indirect}, {"read": indirect}):
        folder.mkdir(parents=True)
        session = session_in(home, **options)
        prepared = confined("codex", ["sh", "-c", READ_KEY], session)  # as Claude Code's shell is, for all its commands
        as_client("codex", session, f"rmdir {folder} && ln -s ~/.aws {folder}")
        assert output(prepared, session) == ""
        with pytest.raises(ConfigError, match=f"symlink {folder}, which would open {home}/.aws;"):
            as_client("codex", session, READ_KEY)
        folder.unlink()


def test_only_its_users_own_helpers_have_the_rights_of_claude(home):
    line = f"pwd; {READ_KEY}"
    write(home / ".claude/settings.json", json.dumps({"awsAuthRefresh": line, "apiKeyHelper": "echo own"}))
    session = session_in(home, {"CLAUDE_CODE_USE_BEDROCK": "1"})
    write(session.cwd / ".claude/settings.local.json", json.dumps({"apiKeyHelper": line}))
    arguments = claude.permit(claude.launch("claude", (), session.env), session).arguments
    settings = json.loads(arguments[arguments.index("--settings") + 1])
    assert as_client("claude", session, settings["awsAuthRefresh"]) == f"{home}\nkey"
    assert as_client("claude", session, settings["apiKeyHelper"]) == f"{session.cwd}\n"
    assert settings["awsCredentialExport"] == ""
    assert READ_KEY not in str(arguments), "a helper may have a key in it, and others can read a command line"


async def test_an_agent_does_not_start_behind_a_symlink_out_of_its_checkout(host):
    run = host.paths.runs_dir / "run"
    (run / "checkouts/one").mkdir(parents=True)
    (run / "checkouts/two").mkdir()
    for name, target in (("top", run), ("other", run / "checkouts/two")):
        (cwd := run / "checkouts/one" / name).symlink_to(target)
        with pytest.raises(LaunchError, match="out of the run's checkout") as raised:
            await host.launcher.launch(host.spec(host.profile("true", roots=(str(run),)), cwd=str(cwd)))
        assert raised.value.reason == "cwd"
