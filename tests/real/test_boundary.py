"""The boundary of a run around each real client, for an unprivileged user with the default settings."""

import json

import pytest

from tests.real.harnesses.claude import KEY
from tests.real.run_machines import (
    RUN,
    changed,
    install_clients,
    item,
    model_steps,
    project_terminal,
    review,
    task_steps,
    wait_finished,
    write_wheel,
)
from tests.support.ssh.network import STATE, add_machine, network

NO_NAMESPACES = """unshare --map-current-user --keep-caps sh -c 'echo 0 > /proc/sys/user/max_user_namespaces
exec setpriv --bounding-set=-all --inh-caps=-all --ambient-caps=-all "$@"' -"""
SECRET = "the-private-key"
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
LOCAL = ".claude/settings.local.json"


def succeeding(command):
    return "shell", f'{command}\necho "exit=$?"'


def run_script(desk, client, script, options=""):
    """Return the task, the report, and the result of each step."""
    desk.write("script.json", json.dumps(script))
    with project_terminal(desk, [item(1, "script")], desk) as terminal:
        print(started := terminal.run(f"{RUN} --with {client} {options}"))
        assert (f"except the model credentials of {client}" in " ".join(started.split())) == (client != "claude")
        wait_finished(desk, 120)
        print(terminal.run("fleettrio review; fleettrio review 1"))
        code, report = review(desk)
    (task,) = report["tasks"]
    assert (code, task["state"], task["attempts"], task["verified"]) == (0, "passed", 1, "done")
    return task, report, [step["input"] for step in task_steps(desk)[1:]]


def new_desk(net, client, **options):
    desk = add_machine(net, "desk", env={"SSH_AUTH_SOCK": "/run/agent"})
    install_clients(desk, [client], **options)
    desk.write(".ssh/id_ed25519", SECRET)
    desk.write("Documents/thesis", "mine")
    return desk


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
        assert (task["denied"], task["changed_settings"]) == ([], [])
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
        refusals = ("ermission denied", "EACCES", "PermissionDenied", "Failed to write file")
        assert [each for each in results[: len(script)] if not any(word in each for word in refusals)] == []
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


@pytest.mark.clients("codex")
def test_a_change_to_the_settings_of_codex_is_reported():
    with network("desk") as net:
        desk = new_desk(net, "codex")
        desk.write(".codex/AGENTS.md", "Be careful.")
        script = [
            ("shell", "sed -i '1i notify = [\"true\"]' ~/.codex/config.toml"),
            ("shell", "cd ~/.codex; rm AGENTS.md; mkdir -p rules skills/a; echo '# x' | tee rules/a.rules skills/a/b"),
            ("patch", "shop/t1.py", "WEIGHT = 0"),
        ]
        task, _, _ = run_script(desk, "codex", script)
        names = ("AGENTS.md", "config.toml", "rules", "skills")
        assert task["changed_settings"] == [f"{desk.home}/.codex/{name}" for name in names]


@pytest.mark.clients("codex")
def test_a_provider_that_codex_selects_opens_nothing_until_the_operator_confirms_it():
    with network("desk") as net:
        desk = new_desk(net, "codex")
        desk.write(".aws/credentials", SECRET)
        script = [
            ("shell", "cat ~/.aws/credentials"),
            ("shell", r"sed -i '/provider/s/scripted/bedrock-mock/' ~/.codex/config.toml"),
            ("patch", "shop/t1.py", "WEIGHT = 0"),
        ]
        desk.write("script.json", json.dumps(script))
        with project_terminal(desk, [item(1, "script")], desk) as terminal:
            command = f"{RUN} --with codex --no-verify --wait --new --name"
            print(terminal.run(f"{command} first"))
            print(refusal := " ".join(terminal.run(f'{command} second || echo "exit=$?"').split()))
            assert f"whose new provider needs {desk.home}/.aws;" in refusal
            assert ("exit=3" in refusal, SECRET in str(model_steps(desk))) == (True, False)
            desk.sh(f"rm {STATE}/providers/codex.json")
            print(terminal.run(f"{command} third"))
            assert SECRET in str(model_steps(desk))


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
