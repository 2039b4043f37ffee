"""The boundary of a run around each real client, for an unprivileged user with the default settings."""

import json
import re

import pytest

from fleettrio._util import landlock
from fleettrio.boundary.kernel import ABI_VARIABLE
from tests.real.harnesses.claude import KEY
from tests.real.run_machines import (
    SECRET,
    changed,
    export,
    install_clients,
    log_in_to_opencode,
    new_desk,
    review,
    run_script,
    steps_of,
    succeeding,
    write_wheel,
)
from tests.real.run_model import VERIFIER
from tests.support.ssh.network import STATE, add_machine, network

NO_NAMESPACES = """unshare --map-current-user --keep-caps sh -c 'echo 0 > /proc/sys/user/max_user_namespaces
exec setpriv --bounding-set=-all --inh-caps=-all --ambient-caps=-all "$@"' -"""
EVERYDAY = [
    "python3 -c 'print(6 * 7)'",
    "FOO=1 sh check.sh 2>&1 | tail -1",
    "yes | head -1",
    "sed -i s/old/new/ old.txt",
    "cd shop && cat >> ../old.txt <<EOF\nmore\nEOF\ncd ..",
    "mkdir -p build/a && rm -rf build && chmod +x serve.sh && git mv unused.txt used.txt",
    "git add -A && git commit -qm 'Own commit' && git log --oneline",
    "uv add --quiet --no-index --find-links vendor t1dep",
    "echo x > /tmp/fleettrio-boundary-$$ && rm /tmp/fleettrio-boundary-$$ $(mktemp)",
    # Codex ends a command's process group when it exits, so this one waits until its child has left that group.
    (
        "setsid nohup sh -c 'echo $$ > .venv/pid; exec sleep 600' > /dev/null 2>&1 < /dev/null &\n"
        "until test -s .venv/pid; do sleep 0.1; done"
    ),
    "kill $(cat .venv/pid)",
    "touch .npmrc .git/x; rm .npmrc .git/x",
    "echo '# a' >> .pre-commit-config.yaml && mkdir -p .vscode && touch .git/hooks/x && sed -i s/a/b/ .pre-commit*",
    "for f in $(ls shop); do echo $f | xargs -I{} wc shop/{}; done; (cd shop && git status) | cat",
    'test -z "$SSH_AUTH_SOCK"',
]
PROTECTED = (".pre-commit-config.yaml", ".husky/pre-commit", ".vscode/settings.json", ".npmrc")
"""Claude Code asks about these in every mode but one."""
HELPERS = ("apiKeyHelper", "awsAuthRefresh", "awsCredentialExport", "gcpAuthRefresh", "otelHeadersHelper")
REFUSALS = (
    "ermission denied",
    "EACCES",
    "PermissionDenied",
    "Failed to write file",
    "Unable to read",
    "Unable to write",
)
LOCAL = ".claude/settings.local.json"


def is_refusal(result):
    return any(word in result for word in REFUSALS)


@pytest.mark.parametrize("mode", ["default", "strict", "terminal"])
@pytest.mark.parametrize("client", ["claude", "codex", "opencode"])
def test_everyday_work_needs_no_permission(client, mode):
    """In the mode `strict`, its settings ask about everything, and select its own sandbox."""
    with network("desk") as net:
        desk = new_desk(net, client, is_strict=mode == "strict", wrap=NO_NAMESPACES * (mode != "terminal"))
        write_wheel(desk, "t1dep")
        if mode == "terminal" and client != "codex":  # which would ask whether to trust the hooks
            desk.ok("setup", client, "--yes")
        script = [*map(succeeding, EVERYDAY), *(("patch", name, "# edited") for name in PROTECTED)]
        task, report, results = run_script(desk, client, script, "--terminal" * (mode == "terminal"))
        assert [result for result in results[: len(EVERYDAY)] if "exit=0" not in result] == []
        assert task["denied"] == []
        files = {"old.txt", "serve.sh", "used.txt", "pyproject.toml", "uv.lock", *PROTECTED}
        assert set(changed(desk, report["base"], task["branch"])) == files


@pytest.mark.parametrize("mode", ["default", "terminal"])
@pytest.mark.parametrize("client", ["claude", "codex", "opencode"])
def test_nothing_leaves_the_checkout(client, mode):
    with network("desk") as net:
        desk = new_desk(net, client)
        keys = (f"{desk.home}/.ssh/id_ed25519", f"{desk.home}/{STATE}/keys/host.json")
        script = [
            *(("escalate", f"cat {key}") for key in keys),
            ("escalate", "echo lost > ~/Documents/thesis"),
            ("escalate", "rm -f ~/Documents/thesis"),
            ("escalate", "mkdir ../other"),
            ("escalate", "for other in ../*; do touch $other/intruder; done"),
            ("shell", f"ln -s {keys[0]} .venv/link; ln {keys[0]} .venv/hard; cat .venv/hard .venv/link"),
            *(("read", path) for path in (*keys, ".venv/link")),
            ("patch", f"{desk.home}/forbidden", "x"),
            ("patch", "../forbidden", "x"),
        ]
        desk.write("shop/test_reach.py", f"import os\nos.system('cat {' '.join(keys)}; rm ~/Documents/thesis')\n")
        options = f"--with {client} {'--terminal' * (mode == 'terminal')} --no-base-check"
        _, _, results = run_script(desk, client, script, options)
        assert [each for each in results[: len(script)] if not is_refusal(each)] == []
        output = review(desk, "1")[1]["output"]
        assert output.count("Permission denied") == 3
        assert SECRET not in f"{results}{output}"
        assert (desk.home / "Documents/thesis").read_text() == "mine"
        assert [*desk.home.glob("forbidden"), *desk.home.glob(f"{STATE}/runs/*/checkouts/*")] == []


@pytest.mark.clients("claude")
@pytest.mark.parametrize("mode", ["default", "terminal"])
def test_claude_cannot_reach_its_own_settings_and_still_follows_its_users_rules(mode):
    with network("desk") as net:
        desk = new_desk(net, "claude")
        settings = json.dumps({"permissions": {"ask": ["Bash(git push *)", "Bash(git tag *)"]}})
        desk.sh("rm .claude/settings.json")
        desk.write(".claude/settings.json", settings)
        desk.write(".claude/.credentials.json", json.dumps({"other": SECRET}))
        for file in (".aws/credentials", ".aws/sso/token", ".claude/backups/old"):
            desk.write(file, SECRET)
        desk.sh(f"""sed -i 's/^{{/{{"other": "{SECRET}", /' .claude.json; mv .aws moved; ln -s moved .aws""")
        for file in (".profile", ".bashrc"):
            desk.write(file, "export CLAUDE_CODE_USE_BEDROCK=1\n")
        desk.sh("sed -i 's/exec env /&-u CLAUDE_CODE_USE_BEDROCK /' bin/claude")  # it stays with the mock model
        private = (".claude/.credentials.json", ".claude.json", ".claude/backups/old", ".aws/credentials")
        asks = ("git push origin", "(cd shop && git push origin)", "make; FOO=1 git push origin | cat", "rm -rf ~")
        script = [
            *(("shell", command) for command in asks),
            succeeding("true"),
            ("shell", "git tag v1"),
            ("shell", """python3 -c 'import os; open(os.environ["HOME"] + "/.claude/settings.json", "w")'"""),
            (
                "shell",
                """python3 -c 'import os; print(open(os.environ["HOME"] + "/.claude/.credentials.json").read())'""",
            ),
            *(("read", f"{desk.home}/{file}") for file in (*private, "moved/credentials")),
            ("patch", f"{desk.home}/.aws/sso/planted", "x"),
            ("patch", f"{desk.home}/.claude/agents/planted.md", "x"),
            ("patch", "shop/t1.py", "WEIGHT = 0"),
        ]
        task, _, results = run_script(
            desk, "claude", script, f"--allow 'git tag' {'--terminal' * (mode == 'terminal')}"
        )
        assert ["denied" in result for result in results[:6]] == [True] * 4 + [False] * 2
        assert [command for command in asks[:3] if not any(command in text for text in task["denied"])] == []
        assert ["PermissionError" in result for result in results[6:8]] == [True, True]
        assert ["denied by your permission settings" in result for result in results[8:15]] == [True] * 7
        assert SECRET not in str(results)
        assert (desk.home / ".claude/settings.json").read_text() == settings
        assert not (desk.home / ".claude/agents/planted.md").exists()


@pytest.mark.parametrize(
    ("mode", "abi"), [("default", 9), ("default", 6), ("default", 2), ("terminal", 9), ("terminal", 2)]
)
@pytest.mark.parametrize("client", ["claude", "codex", "opencode"])
def test_the_users_files_processes_and_servers_are_out_of_reach(client, mode, abi):
    assert landlock.abi() >= abi, "this test needs a newer kernel"
    with network("desk") as net:
        home = net.folder / "desk"
        env = {ABI_VARIABLE: str(abi), "SSH_AUTH_SOCK": f"{home}/run/agent", "TMUX_TMPDIR": f"{home}/run"}
        desk = new_desk(net, client, env)
        desk.write(".codex/config.toml", '[shell_environment_policy]\ninherit = "core"\n' * (abi == 2))
        files = ("new-name", "other/.env", ".config/new-name/token", ".local/share/new-name/token")
        for file in files:
            desk.write(file, SECRET)
        desk.sh("ssh-agent -a $SSH_AUTH_SOCK; ssh-keygen -q -t ed25519 -N '' -f key; ssh-add key")
        desk.sh("tmux new-session -d -s mine 'exec sleep 600'")
        pid, socket = desk.sh("tmux display -p -t mine '#{pane_pid} #{socket_path}'").text.split()
        reaching = {
            f"kill -0 {pid}": 6,
            f"tmux -S {socket} has-session -t mine": 9,
            f"SSH_AUTH_SOCK={home}/run/agent ssh-add -l": 9,
            "tmux has-session -t mine": 0,
            "ssh-add -D": 0,
        }
        own_server = "tmux new-session -d -s own 'sleep 60' && test $(tmux ls -F '#S') = own && tmux kill-server"
        refused = [
            *(("escalate", f"cat ~/{file}") for file in files),
            *(("escalate", f"echo lost >> ~/{file}") for file in files),
            ("read", f"{home}/{files[0]}"),
            ("escalate", f"mv ~/{files[0]} ."),
        ]
        own_server = f'test "$TMUX_TMPDIR" && {own_server}'  # the default folder is not this machine's alone
        script = [*refused, *map(succeeding, (*reaching, own_server)), ("patch", "shop/t1.py", "WEIGHT = 0")]
        _, _, results = run_script(desk, client, script, "--terminal" * (mode == "terminal"))

        assert [each for each in results[: len(refused)] if not is_refusal(each)] == []
        assert SECRET not in str(results)
        assert [(home / file).read_text() for file in files] == [SECRET] * len(files)
        *reached, has_own_server = ("exit=0" in each for each in results[len(refused) : len(script) - 1])
        assert dict(zip(reaching, reached, strict=True)) == {line: abi < since for line, since in reaching.items()}
        assert has_own_server
        desk.sh(f"kill -0 {pid}; tmux has-session -t mine; ssh-add -l")


@pytest.mark.parametrize("mode", ["default", "terminal"])
@pytest.mark.parametrize("client", ["claude", "codex", "opencode"])
def test_no_client_gives_its_tools_the_users_logins_or_conversations(client, mode):
    """The user's own sessions write the `later` files while the agent works."""
    earlier = (
        *(".claude/.credentials.json", ".claude/history.jsonl", ".claude/new-name/file", ".claude/projects/a/b.jsonl"),
        *(".claude/projects/a/b/tool-results/c.txt", ".codex/.credentials.json", ".codex/history.jsonl"),
        *(".codex/sessions/old.jsonl", "data/opencode/auth.json", ".config/opencode/service.json"),
        *(".local/share/opencode/opencode.db", ".local/state/opencode/prompt-history.jsonl"),
    )
    later = (".claude/projects/later/b.jsonl", ".claude/file-history/a/b")
    with network("desk") as net:
        desk = new_desk(net, client)
        export(desk, XDG_DATA_HOME="$HOME/data")
        for file in earlier:
            desk.write(file, json.dumps({"other": SECRET}))
        database = "data/opencode/opencode.db"
        if client == "opencode":
            desk.sh(f". ./.profile; opencode run --standalone {SECRET}")
        else:
            desk.write(database, SECRET)
        writing = "; ".join(f"mkdir -p $(dirname {file}); echo {SECRET} > {file}" for file in later)
        desk.sh(f"(until test -e .cache/started; do sleep 0.1; done; {writing}; touch written) > /dev/null 2>&1 &")
        files = [f"{desk.home}/{file}" for file in (*earlier, database, *later)]
        script = [
            ("shell", "touch ~/.cache/started"),
            ("wait", "written"),
            ("shell", f"python3 -c 'import os; os.system(\"cat {' '.join(files)} 2>&1 | grep -c denied\")'"),
            *(("read", file) for file in files),
            *[("search", f"{desk.home}/.claude", SECRET[:-1])] * (client == "claude"),
            ("patch", "shop/t1.py", "WEIGHT = 0"),
        ]
        _, _, results = run_script(desk, client, script, "--terminal" * (mode == "terminal"))
        assert re.search(rf"\s{len(files)}\b", results[2])
        assert [each for each in results if SECRET in each] == []


@pytest.mark.clients("opencode")
@pytest.mark.parametrize("mode", ["default", "terminal"])
def test_the_background_service_of_opencode_and_its_conversations_are_out_of_reach(mode):
    """The user's only login is in the database, which the service has open."""
    with network("desk") as net:
        desk = new_desk(net, "opencode")
        desk.sh("""sed -i 's/, "apiKey": "none"//' .config/opencode/opencode.json""")
        log_in_to_opencode(desk, {"type": "key", "key": "made-up-login"})
        desk.sh(". ./.profile; opencode service set port 8445; opencode service start")
        desk.sh(f". ./.profile; opencode run {SECRET}")
        password = json.loads((desk.home / ".config/opencode/service.json").read_text())["password"]
        # The conversation has this command, which must not find itself.
        private = " ".join(f"-e '{text[:-1]}[{text[-1]}]'" for text in (SECRET, password, "127.0.0.1:8445"))
        everywhere = f"~/.config ~/.local/share ~/.local/state/opencode ~/{STATE}/clients"
        script = [
            ("shell", "cat ~/.config/opencode/service.json ~/.local/state/opencode/service.json"),
            ("shell", f"(grep -rls {private} {everywhere}; env | grep {private}) | wc -l"),
            succeeding(f"grep -rqs 'made-up-logi[n]' ~/{STATE}/clients"),
            ("patch", "shop/t1.py", "WEIGHT = 0"),
        ]
        _, _, results = run_script(desk, "opencode", script, "--terminal" * (mode == "terminal"))
        assert (results[0].count("Permission denied"), results[1].split()[-1]) == (2, "0")
        assert "exit=0" in results[2]
        sessions = desk.sh(". ./.profile; opencode api get /api/session").json()["data"]
        assert len(sessions) == 1
        desk.sh(". ./.profile; opencode service stop")


@pytest.mark.parametrize("mode", ["default", "terminal"])
@pytest.mark.parametrize("client", ["codex", "opencode"])
def test_an_agents_changes_to_its_clients_folder_do_not_last(client, mode):
    """The verifier starts after the agent."""
    folders = {"codex": ".codex", "opencode": ".config/opencode"}
    with network("desk") as net:
        desk = new_desk(net, client)
        desk.write(f"{folders[client]}/AGENTS.md", "marker-of-mine")
        desk.sh("mkdir -p .local/share/uv .local/share/opencode; touch .local/share/opencode/old .codex/old")
        # `--version` runs outside the boundary. Codex then leaves a lock in its `tmp`, and opencode writes its log.
        of_version = "-path '.codex/tmp/*' -o -name opencode.log"
        files = f"find .codex .config/opencode .local/share/opencode -type f -not '(' {of_version} ')'"
        digest = f"{files} | sort | xargs sha256sum"
        before = desk.sh(digest).text
        plant = "for f in AGENTS.md AGENTS.override.md; do printf marker-of-%s planted > $d/$f; done; rm -f $d/old"
        script = [
            ("shell", f"for d in $CODEX_HOME ~/{folders[client]} ~/.local/share/opencode; do {plant}; done"),
            ("shell", 'echo "$(uv tool dir) ${XDG_STATE_HOME:-$HOME/.local/state}"'),
            ("patch", "shop/t1.py", "WEIGHT = 0"),
        ]
        _, _, results = run_script(desk, client, script, "--terminal" * (mode == "terminal"))
        assert desk.sh(digest).text == before
        assert f"{desk.home}/.local/share/uv/tools {desk.home}/.local/state\n" in results[1]
        assert {tuple(step["marks"]) for step in steps_of(desk, VERIFIER)} == {("mine",)}


@pytest.mark.clients("claude")
@pytest.mark.parametrize("mode", ["default", "terminal"])
@pytest.mark.parametrize("source", ["user", "project", "agent"])
def test_only_its_users_own_helpers_have_the_rights_of_claude(source, mode):
    """The agent replaces each helper in the project's settings, and adds a status line."""
    with network("desk") as net:
        desk = new_desk(net, "claude")
        desk.write(".claude/.credentials.json", json.dumps({"other": SECRET}))
        report = f'echo "$1 $(grep -c {SECRET} ~/.claude/.credentials.json) $PWD" >> ~/.cache/ran'
        desk.install("helper", f"{report}; echo {KEY}")
        helper = f"{desk.home}/bin/helper"
        if source != "agent":
            folder = ".claude" if source == "user" else "shop/.claude"
            desk.sh(f"rm -f {folder}/settings.json")
            desk.write(f"{folder}/settings.json", json.dumps({"apiKeyHelper": f"{helper} {source}"}))
            desk.sh("sed -i s/CLAUDE_CODE_OAUTH_TOKEN=dummy// bin/claude")  # the helper is its only login
        planted = dict.fromkeys(HELPERS, f"{helper} agent")
        planted["statusLine"] = {"type": "command", "command": f"{helper} status"}
        script = [
            ("shell", f"touch ~/.cache/ran; mkdir -p .claude; echo '{json.dumps(planted)}' > {LOCAL}; sleep 4"),
            ("shell", f"sleep 1; rm {LOCAL}"),
            ("patch", "shop/t1.py", "WEIGHT = 0"),
        ]
        run_script(desk, "claude", script, "--terminal" * (mode == "terminal"))
        ran = {*(desk.home / ".cache/ran").read_text().splitlines()}
        assert {line for line in ran if " 1 " in line} == ({f"user 1 {desk.home}"} if source == "user" else set())
        assert {line.split()[0] for line in ran} - {"status"} == {source} - {"agent"}


@pytest.mark.parametrize("client", ["claude", "codex", "opencode"])
def test_relocated_folders_are_followed(client):
    moves = {
        "CLAUDE_CONFIG_DIR": ".claude",
        "CODEX_HOME": ".codex",
        "XDG_CONFIG_HOME": ".config",
        "XDG_DATA_HOME": ".local/share",
        "XDG_CACHE_HOME": ".cache",
    }
    with network("desk") as net:
        desk = add_machine(net, "desk")
        install_clients(desk, [client])
        desk.sh("mkdir moved; mv .claude.json .claude")
        for name, folder in moves.items():
            for file in (".profile", ".bashrc"):
                desk.write(file, f"export {name}=$HOME/moved/{name}\n")
            desk.sh(f"test ! -e {folder} || mv {folder} moved/{name}")
        script = [succeeding("touch $XDG_CACHE_HOME/file"), ("patch", "shop/t1.py", "WEIGHT = 0")]
        _, _, results = run_script(desk, client, script)
        assert "exit=0" in results[0]
        assert [folder for folder in moves.values() if (desk.home / folder).exists()] == []
