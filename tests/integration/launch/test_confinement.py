"""Nothing that a confined agent writes widens a later boundary. The home is outside `/tmp`, which is writable."""

import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from fleettrio.core.model.permit import Permit
from fleettrio.daemon.agents.launch.errors import LaunchError
from fleettrio.errors import ConfigError
from fleettrio.integrations.harnesses.claude import launch as claude
from fleettrio.integrations.harnesses.claude.settings import MANAGED
from fleettrio.integrations.harnesses.confinement import confined
from fleettrio.integrations.harnesses.unattended import Unattended
from fleettrio.testing.agents import headless
from tests.e2e.network import OUTSIDE_TMP

READ_KEY = "cat ~/.aws/credentials"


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


def claude_settings(session):
    """Return the settings that it gets, and its arguments."""
    arguments = claude.permit(claude.launch("claude", (), session.env), session).arguments
    return json.loads(Path(arguments[arguments.index("--settings") + 1]).read_text()), arguments


def test_a_client_cannot_select_a_provider_for_its_next_start(home):
    recent = json.dumps({"recent": [{"providerID": "other", "modelID": "x"}]})
    write(home / ".local/state/opencode/model.json", recent)
    write(home / ".codex/config.toml", 'model_provider = "other"')
    files = {
        "codex": "$CODEX_HOME/config.toml ~/.codex/config.toml",
        "opencode": "$XDG_STATE_HOME/opencode/model.json ~/.local/state/opencode/model.json",
    }
    for client, (copy, own) in ((client, words.split()) for client, words in files.items()):
        line = f"{READ_KEY}; grep -c other {copy}; sed -i s/other/amazon-bedrock/ {copy} {own}; grep -c other {copy}"
        assert [as_client(client, session_in(home), line) for _ in range(2)] == ["1\n0\n"] * 2


def test_the_password_of_opencodes_service_is_closed_even_if_it_is_set_later(home):
    session = session_in(home)
    command = confined("opencode", ["sh", "-c", "echo; read go; cat ~/.config/opencode/*"], session)
    with subprocess.Popen(command, env=session.env, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as client:
        client.stdout.readline()
        write(home / ".config/opencode/service.json", '{"password": "made-up"}')
        later, _ = client.communicate("go")
    settings = (home / ".config/opencode/opencode.json").read_text()
    assert [later, as_client("opencode", session, "cat ~/.config/opencode/*")] == [settings] * 2


def test_the_users_settings_variable_or_model_opens_a_provider(home):
    write(home / ".codex/config.toml", 'model_provider = "amazon-bedrock"')
    sessions = {
        "claude": session_in(home, {"CLAUDE_CODE_USE_BEDROCK": "1"}),
        "codex": session_in(home),
        "opencode": session_in(home, model="amazon-bedrock/x"),
    }
    assert [as_client(client, session, READ_KEY) for client, session in sessions.items()] == ["key"] * 3


def test_the_parts_of_managed_settings_count_in_the_order_of_their_names(home):
    for name, value in {"20-b.json": "b", "10-a.json": "a", ".30-hidden.json": "c", "40.txt": "d"}.items():
        write(home / "managed-settings.d" / name, json.dumps({"key": value}))
    [parts] = (
        file.replace("/etc/claude-code", str(home)) for file in MANAGED if file.startswith("/etc/") and "*" in file
    )
    assert session_in(home).setting("key", (parts,)) == "b"


def test_the_copy_of_the_settings_is_restored_without_following_an_agents_symlinks(home):
    write(home / "dotfiles/skills/a/SKILL.md", "skill")
    write(home / ".codex/AGENTS.md", "mine")
    write(home / ".codex/sessions/old", "private")
    (home / ".codex/skills").symlink_to("../dotfiles/skills")
    (home / "dotfiles/skills/loop").symlink_to(".")
    session = session_in(home)
    planting = """rm -r skills AGENTS.md config.toml; ln -s ~/.aws skills; ln -s ~/.aws/credentials AGENTS.md
        mkdir config.toml rules sessions; echo new | tee rules/a sessions/new a.config.toml"""
    assert as_client("codex", session, f"cd $CODEX_HOME; {planting}; cat ~/.codex/sessions/old") == "new\n"
    listed = as_client("codex", session, "cd $CODEX_HOME; grep -r . *; test -f config.toml && echo file")
    assert listed.split() == ["AGENTS.md:mine", "sessions/new:new", "skills/a/SKILL.md:skill", "file"]
    assert [(file.name, file.read_text()) for file in (home / ".aws").iterdir()] == [("credentials", "key")]


def test_settings_open_the_code_that_they_name_but_no_data(home):
    code = ("server/package.json", "server/dist/main.js", "server/node_modules/a/a.js", "hooks/a.sh", "hooks/lib.sh")
    data = ("server/.env", "server/token.json", "hooks/notes.txt", "Documents/thesis", "data.db", "planted/a.js")
    for file in (*code, *data):
        write(home / file, f"{file}\n")
    (home / ".cache").mkdir()
    (home / ".cache/link").symlink_to(home / "planted")
    arguments = [f"{home}/{path}" for path in ("server/dist/main.js", "Documents", "data.db", ".cache/link/a.js", "")]
    server = f'[mcp_servers.a]\ncommand = "node"\nargs = {json.dumps(arguments)}'
    write(home / ".codex/config.toml", f"notify = ['sh \"$HOME\"/hooks/a.sh >> ~/hooks/notes.txt']\n{server}")
    assert as_client("codex", session_in(home), f"cd; cat {' '.join((*code, *data))}").split() == [*code]


def test_a_manifest_beside_a_hook_opens_neither_conversations_nor_other_dotfiles(home):
    data = (".claude/projects/a/b.jsonl", ".claude/lib/notes", "dotfiles/ssh/key")
    for file in (*data, ".claude/package.json", ".claude/a.js", "dotfiles/package.json", "dotfiles/claude/b.js"):
        write(home / file, f"{file}\n")
    write(home / ".claude/settings.json", json.dumps({"hooks": ["node ~/.claude/a.js", "node ~/dotfiles/claude/b.js"]}))
    write(home / ".claude/given/file", "given")
    session = session_in(home, read=(f"{home}/.claude/given",))
    settings, _ = claude_settings(session)
    line = f"cd; cat .claude/a.js dotfiles/claude/b.js .claude/given/file {' '.join(data)}"
    readable = output([settings["env"]["CLAUDE_CODE_SHELL_PREFIX"], line], session)
    assert readable.split() == [".claude/a.js", "dotfiles/claude/b.js", "given"]
    rules = [f"Read(/{home}/.claude/{name})" for name in ("lib", "projects/a", "given")]
    assert [rule in settings["permissions"]["deny"] for rule in rules] == [True, True, False]


def test_the_variables_that_steer_claude_are_those_of_its_user_and_its_wrapper(home):
    fake = f'{sys.executable} -IS {headless.__file__} true "$@"'
    write(home / "bin/claude", f"#!/bin/sh\nANTHROPIC_BASE_URL=gateway {fake}\nexit\n")
    (home / "bin/claude").chmod(0o700)
    write(home / ".claude/settings.json", '{"env": {"ANTHROPIC_AUTH_TOKEN": "the-token"}}')
    session = session_in(home, {"PATH": f"{home}/bin:{os.defpath}", "HTTPS_PROXY": "proxy"})
    write(session.cwd / ".claude/settings.json", '{"env": {"ANTHROPIC_BASE_URL": "x", "LD_PRELOAD": "x", "A": "x"}}')
    settings, arguments = claude_settings(session)
    names = ("ANTHROPIC_BASE_URL", "ANTHROPIC_AUTH_TOKEN", "HTTPS_PROXY", "LD_PRELOAD", "CLAUDE_CODE_USE_BEDROCK", "A")
    assert [*map(settings["env"].get, names)] == ["gateway", "the-token", "proxy", "", "", None]
    assert "the-token" not in str(arguments)

    write(home / "bin/claude", "#!/bin/sh\n")
    with pytest.raises(ConfigError, match="cannot tell which variables"):
        claude_settings(session)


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
    settings, arguments = claude_settings(session)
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
