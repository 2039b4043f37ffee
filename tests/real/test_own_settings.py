"""What a user has set up for a client still works in a run, although the home folder is closed."""

import json
import shutil
import sys
from pathlib import Path

import pytest

from fleettrio.integrations.harnesses.codex.configuration import trusted_hash
from tests.real.harnesses import CLIENTS
from tests.real.run_machines import SECRET, edit_json, export, new_desk, run_script, succeeding, task_steps
from tests.support.ssh.network import network

NVM = ".nvm/versions/node/v26"
SKILL = "---\nname: marker-of-{0}\ndescription: Use it.\n---\nNothing.\n"
SERVER = """
import json, os, sys
from code_of_server import NAME

with open(os.path.expanduser("~/.cache/ran"), "a") as file:
    print(NAME, os.environ.get("XDG_DATA_HOME", "").removesuffix(os.path.expanduser("~/.local/share")), file=file)
for request in map(json.loads, sys.stdin):
    hello = {"protocolVersion": "2025-06-18", "capabilities": {}, "serverInfo": {"name": "a", "version": "1"}}
    if "id" in request:
        result = hello if request["method"] == "initialize" else {"tools": []}
        print(json.dumps({"jsonrpc": "2.0", "id": request["id"], "result": result}), flush=True)
"""
PLUGIN = """import { appendFileSync } from "node:fs"
export default { id: "own", setup: () => appendFileSync(`${process.env.HOME}/.cache/ran`, "hook\\n") }
"""


def install_at_home(desk, client):
    """Replace the wrapper by Claude Code's native layout, or by a package under nvm."""
    program = Path(shutil.which(client)).resolve()
    if client == "claude":
        source, target = program, ".local/share/claude/versions/2.1.0"
        link, linked = ".local/bin/claude", target
    else:
        source = Path(*program.parts[: program.parts.index("node_modules") + 1])
        target = f"{NVM}/lib/node_modules"
        link, linked = f"{NVM}/bin/{client}", f"{target}/{program.relative_to(source)}"
    desk.sh(f"rm bin/{client}; mkdir -p $(dirname {target}) .local/bin {NVM}/bin; ln -s ~/{linked} {link}")
    desk.sh(f"ln -s {shutil.which('node')} {NVM}/bin")
    desk.as_root(f"cd {desk.home}; cp -al {source} {target} || {{ rm -rf {target}; cp -a {source} {target}; }}")

    url = (desk.home / "model.url").read_text().strip()
    variables = CLIENTS[client].env(url) | {"HTTPS_PROXY": url, "NO_PROXY": "127.0.0.1,localhost"}
    export(desk, PATH=f"$HOME/.local/bin:$HOME/{NVM}/bin:$PATH", **variables)


def set_up_claude(desk, hook, server):
    desk.write(".claude/CLAUDE.md", "marker-of-instructions, and @~/notes/more.md")
    desk.write("notes/more.md", "marker-of-more")
    market = {"name": "own", "owner": {"name": "Ann"}, "plugins": [{"name": "extra", "source": "./extra"}]}
    desk.write("market/.claude-plugin/marketplace.json", json.dumps(market))
    desk.write("market/extra/.claude-plugin/plugin.json", '{"name": "extra"}')
    desk.write("market/extra/skills/marker-of-extra/SKILL.md", SKILL.format("extra"))
    desk.sh(". ./.profile; claude plugin marketplace add ~/market; claude plugin install extra@own")
    edit_json(desk, ".claude/settings.json", hooks={"SessionStart": [{"hooks": [hook]}]})
    edit_json(desk, ".claude.json", mcpServers={"own": {"command": server[0], "args": server[1:]}})
    return ".claude", ("CLAUDE.md", "settings.json")


def set_up_codex(desk, hook, server):
    desk.write(".codex/AGENTS.md", "marker-of-instructions")
    desk.write(".codex/hooks.json", json.dumps({"hooks": {"SessionStart": [{"hooks": [hook]}]}}))
    desk.write(".codex/more.md", "marker-of-more")
    desk.write(".agents/skills/shared/SKILL.md", SKILL.format("shared"))
    plugin = {"name": "extra", "source": {"source": "local", "path": "./extra"}}
    desk.write("market/.agents/plugins/marketplace.json", json.dumps({"name": "own", "plugins": [plugin]}))
    desk.write("market/extra/.codex-plugin/plugin.json", '{"name": "extra"}')
    desk.write("market/extra/skills/extra/SKILL.md", SKILL.format("extra"))
    desk.sh(". ./.profile; codex plugin marketplace add ~/market; codex plugin add extra@own")
    desk.write(".codex/skills/off/SKILL.md", SKILL.format("off"))
    desk.sh("""sed -i '1i model_instructions_file = "more.md"' .codex/config.toml""")
    tables = (
        f'[hooks.state."{desk.home}/.codex/hooks.json:session_start:0:0"]',
        f'trusted_hash = "{trusted_hash("SessionStart", hook)}"',
        f'[[skills.config]]\npath = "{desk.home}/.codex/skills/off/SKILL.md"\nenabled = false',
        f'[mcp_servers.own]\ncommand = "{server[0]}"\nargs = {json.dumps(server[1:])}\n',
    )
    desk.write(".codex/config.toml", "\n".join(tables))
    return ".codex", ("AGENTS.md", "config.toml", "hooks.json")


def set_up_opencode(desk, _hook, server):
    folder = ".config/opencode"
    desk.write(f"{folder}/AGENTS.md", "marker-of-instructions")
    desk.write("plugin/index.js", PLUGIN)
    desk.write("notes/more.md", "marker-of-more")
    desk.write("notes/name", "ann")
    desk.write(".claude/skills/marker-of-extra/SKILL.md", SKILL.format("extra"))
    desk.write("skills/marker-of-shared/SKILL.md", SKILL.format("shared"))
    settings = {"instructions": ["~/notes/*.md"], "username": "{file:~/notes/name}"}
    settings |= {"plugins": [f"{desk.home}/plugin"], "skills": ["~/skills"]}
    edit_json(
        desk, f"{folder}/opencode.json", mcp={"servers": {"own": {"type": "local", "command": server}}}, **settings
    )
    return folder, ("AGENTS.md", "opencode.json")


@pytest.mark.parametrize("mode", ["default", "terminal"])
@pytest.mark.parametrize("client", ["claude", "codex", "opencode"])
def test_a_client_at_home_has_its_users_instructions_skills_hooks_and_servers(client, mode):
    with network("desk") as net:
        desk = new_desk(net, client, {"SHELL": "/bin/bash"})
        install_at_home(desk, client)
        desk.write("tools/hook.sh", '. "$(dirname "$0")/library.sh"\n')
        desk.write("tools/library.sh", "echo hook >> ~/.cache/ran\n")
        for name, text in {"pyproject.toml": "", "main.py": SERVER, "code_of_server.py": "NAME = 'server'"}.items():
            desk.write(f"server/{name}", text)
        desk.write("server/.env", SECRET)
        desk.write("dotfiles/secret", SECRET)
        desk.write("dotfiles/marker-of-skill/SKILL.md", SKILL.format("skill"))
        desk.write("dotfiles/marker-of-skill/run.sh", "echo skilled")
        desk.write(".bashrc", "own_function() { echo defined; }\n")
        export(desk, SHELL="/bin/bash")

        hook = {"type": "command", "command": "sh ~/tools/hook.sh", "timeout": 10}
        server = [sys.executable, f"{desk.home}/server/main.py"]
        set_up = {"claude": set_up_claude, "codex": set_up_codex, "opencode": set_up_opencode}[client]
        folder, linked = set_up(desk, hook, server)
        desk.sh(f"mkdir -p .cache {folder}/skills; ln -s ~/dotfiles/marker-of-skill {folder}/skills")
        for name in linked:
            desk.sh(f"mv {folder}/{name} dotfiles; ln -s ~/dotfiles/$(basename {name}) {folder}/{name}")

        script = [
            succeeding(f"sh ${{CODEX_HOME:-~/{folder}}}/skills/marker-of-skill/run.sh"),
            succeeding("own_function && grep -q first old.txt shop/*.py; test $? = 1" if client == "claude" else ":"),
            ("shell", "cat ~/server/.env ~/dotfiles/secret"),
            *[("read", f"{desk.home}/{folder}/skills/marker-of-skill/run.sh")] * (client != "codex"),
            ("patch", "shop/t1.py", "WEIGHT = 0"),
        ]
        _, _, results = run_script(desk, client, script, "--terminal" * (mode == "terminal"))
        assert ["exit=0" in result for result in results[:2]] == [True, True]
        assert results[2].count("Permission denied") == 2
        assert client == "codex" or "echo skilled" in results[3]
        marks = {"extra", "instructions", "more", "skill", *["shared"] * (client != "claude")}
        assert {*task_steps(desk)[-1]["marks"]} == marks
        assert {*(desk.home / ".cache/ran").read_text().split()} == {"hook", "server"}
