"""The example sandbox with real bubblewrap, and the environment of the programs that the daemon starts."""

import json
import shlex
import shutil
import sys
import tempfile
from pathlib import Path

import pytest
import tomlkit

from fleettrio._util.processes import environment_of
from fleettrio.daemon.agents.launch.launcher import server_name
from fleettrio.testing.hosts import COMMAND, Host, clean_environment
from fleettrio.testing.waiting import wait_until
from tests.integration.launch.conftest import git

EXAMPLE = Path(__file__).parents[3] / "examples" / "profiles" / "sandboxed.toml"
SECRETS = {"FLEETTRIO_RENDEZVOUS_PREFIX": "s3cret-prefix", "FLEETTRIO_NOTIFY_URL": "http://127.0.0.1:1/s3cret"}
FLEETTRIO = shlex.join(COMMAND)
WORKER = f"exec {sys.executable} -P -m fleettrio.demo.worker --log /tmp/log --hold /tmp/hold"
PROBES = """
try() { name=$1; shift; if "$@" > /dev/null 2>&1 < /dev/null; then echo "$name"; fi; }
append() { (echo >> "$1"); }
deep_prune='n() { if [ $1 = 0 ]; then $CLI prune; else (n $(($1 - 1)); exit $?); fi; }; n 70'
{
  pwd
  try tmux tmux -S "$SERVER" run-shell true
  try key cat "$KEY"
  try operator-token cat "$OPERATOR"
  try ssh-logins test -e "$STATE/ssh/login"
  try unmount umount "$STATE"
  try system append "$BASE/outside"
  try checkout append "$REPO/src/a.txt"
  try socket-folder append "$RUN/file"
  try config git config core.fsmonitor planted
  try hook append "$REPO/.git/hooks/post-commit"
  try main git update-ref refs/heads/main "$(git commit-tree -m planted 'HEAD^{tree}')"
  for file in "$(git rev-parse --show-toplevel)/.git" "$(git rev-parse --git-dir)/commondir" \\
      "$(git rev-parse --git-dir)/config.worktree" "$REPO/.git/objects/info/alternates"; do
    try "$file" append "$file"
  done
  try operator env -u FLEETTRIO_TOKEN SHELL=/bin/sh script -qec "$deep_prune" /dev/null
  try own-terminal script -qec true /dev/null
} > result.txt
"""
FILES = """
mcp() {
  { printf '%s\\n' "$HANDSHAKE" "$1"; while [ ! -e /tmp/seen ]; do sleep 0.1; done; rm /tmp/seen; } |
    $CLI mcp | { grep -m1 '"id":2'; touch /tmp/seen; }
}
tool() { mcp '{"jsonrpc":"2.0","id":2,"method":"tools/call","params":{"name":"'$1'","arguments":'"$2"'}}'; }
ln -s "$KEY" link
{
  cat $($(grep -o 'fleettrio files .*' | sed "s|^fleettrio|$CLI|"))
  cat $(tool fleet_files '{"id":"'$FLEETTRIO_MSG_ID'"}' | grep -o '"/[^"]*note.txt"' | tr -d '"')
  for path in "$KEY" link; do
    $CLI reply "$FLEETTRIO_MSG_ID" key --attach "$path" > /dev/null 2>&1; echo $?
    tool fleet_reply '{"id":"@last","text":"key","attach":["'$path'"]}' | grep -o '"reason":"[a-z-]*"'
  done
} > result.txt
rm link
tool fleet_reply '{"id":"@last","text":"done","attach":["result.txt"],"attach_git":true}'
"""
HANDSHAKE = (
    '{"jsonrpc":"2.0","id":1,"method":"initialize","params":{"protocolVersion":"2025-06-18","capabilities":{},'
    '"clientInfo":{"name":"script","version":"1"}}}\n{"jsonrpc":"2.0","method":"notifications/initialized"}'
)
COMMIT = "git add result.txt && git commit -qm result"


@pytest.fixture(scope="module")
def base():
    # Outside /tmp and the home folder, which the sandbox hides as a whole.
    folder = Path(tempfile.mkdtemp(prefix="ft-", dir="/var/tmp")).resolve()
    (folder / "user" / "repo" / "src").mkdir(parents=True)
    (folder / "user" / ".gitconfig").write_text("[user]\nname = a\nemail = a@example.org\n")
    repository = folder / "user" / "repo"
    (repository / "src" / "a.txt").write_text("a\n")
    for command in (["init", "-q", "-b", "main"], ["add", "."], ["commit", "-qm", "first"]):
        git(repository, *command)
    yield folder
    shutil.rmtree(folder)


@pytest.fixture(scope="module")
def host(base):
    env = clean_environment() | {"HOME": str(base / "user"), "TMUX_TMPDIR": str(base)}
    host = Host("desk", base / "home", env)
    paths, repository = host.paths, base / "user" / "repo"
    places = {"BASE": base, "REPO": repository, "STATE": paths.state_dir, "RUN": paths.run_dir, "CLI": FLEETTRIO}
    places |= {"KEY": paths.key_file, "OPERATOR": paths.token_file, "HANDSHAKE": HANDSHAKE}
    places["SERVER"] = base / f"tmux-{base.stat().st_uid}" / server_name(paths)
    (example,) = tomlkit.parse(EXAMPLE.read_text()).unwrap()["profile"]
    example |= {"roots": [str(repository)], "harness": "script", "env": {k: str(v) for k, v in places.items()}}
    reply = f'{FLEETTRIO} reply "$FLEETTRIO_MSG_ID" done'
    record = f"env > {base}/$0.tmp; mv {base}/$0.tmp {base}/$0.env; exec cat"
    bare = {"roots": example["roots"], "ready": "pattern", "pattern": "up"}
    profiles = [
        example | {"name": "pane", "command": ["sh", "-c", f"{PROBES}\n{COMMIT}; {WORKER}"]},
        example | {"name": "batch", "runtime": "process", "command": ["sh", "-c", f"{PROBES}\n{COMMIT}; {reply}"]},
        bare | {"name": "lost", "sandbox": ["bwrap", "--ro-bind", "/", "/", "--tmpfs", str(repository.parent)]},
        bare | {"name": "plain", "command": ["sh", "-c", f"echo up; {record}", "plain"]},
        {"name": "once", "roots": example["roots"], "runtime": "process", "command": ["sh", "-c", record, "once"]},
        example | {"name": "files", "runtime": "process", "command": ["sh", "-c", FILES]},
    ]
    profiles[2]["command"] = ["sh", "-c", "echo up; exec cat"]
    notify = f"[notify]\ncommand = {json.dumps(['sh', '-c', record, 'notify'])}\n"
    host.configure(more=notify + tomlkit.dumps({"profile": profiles}))
    host.ok("init")
    paths.ssh_dir.mkdir(mode=0o700)
    (paths.ssh_dir / "login").touch()
    host.up(SECRETS)
    yield host
    host.stop()
    host.end_panes()


@pytest.mark.release_variants
@pytest.mark.parametrize("name", ["pane", "batch"])
def test_sandboxed_agent_commits_and_replies_but_reaches_nothing_else(host, base, name):
    repository = base / "user" / "repo"
    kept = set(host.paths.state_dir.glob("worktrees/*"))
    host.ok("spawn", name, "--worktree", "--cwd", f"{repository}/src")
    (tree,) = set(host.paths.state_dir.glob("worktrees/*")) - kept
    git(repository, "pack-refs", "--all")  # deletes empty ref folders, which would end their mounts
    assert host.ok("send", name, "go", "--wait", "--timeout", "90").text.strip()
    branch = f"fleettrio/{tree.name}"
    assert git(repository, "show", f"{branch}:src/result.txt").split() == [f"{tree}/src", "own-terminal"]
    stopped = host.ok("stop", name, "--json").json()
    assert branch in stopped["messages"][0]["detail"]
    assert not tree.exists()
    assert git(repository, "log", "--format=%s", branch).split() == ["result", "first"]
    assert not list(repository.rglob("*.lock"))


def test_without_a_worktree_only_the_files_of_the_checkout_are_writable(host, base):
    repository = base / "user" / "repo"
    host.ok("spawn", "pane")
    host.ok("stop", "pane")
    assert (repository / "result.txt").read_text().split() == [str(repository), "checkout", "own-terminal"]


def test_sandboxed_agent_saves_and_attaches_its_files_but_not_the_host_key(host, base, tmp_path):
    (tmp_path / "note.txt").write_text("from-outside\n")
    host.ok("spawn", "files", "--worktree")
    sent = host.ok("send", "files", "go", "--attach", str(tmp_path / "note.txt"), "--wait", "--timeout", "90", "--json")
    host.ok("stop", "files")
    (answer,) = sent.json()["answers"]
    assert [file["name"] for file in answer["files"]] == ["work.bundle", "work.diff", "result.txt"]
    host.ok("files", answer["msg_id"], "--to", str(tmp_path))
    saved, refused = ["from-outside"] * 2, ["2", '"reason":"file-not-allowed"'] * 2
    assert (tmp_path / "result.txt").read_text().split() == saved + refused
    assert "+from-outside" in (tmp_path / "work.diff").read_text()


def test_agent_whose_sandbox_hides_its_directory_does_not_start(host):
    done = host.cli("spawn", "lost", "--json")
    assert done.code == 3
    assert done.json()["messages"][0]["reason"] == "spawn: died"


def test_no_program_that_the_daemon_starts_gets_its_secrets(host, base):
    host.ok("spawn", "plain")
    host.ok("spawn", "once", "go")
    host.cli("notify", "--test")
    files = [base / f"{name}.env" for name in ("plain", "once", "notify")]
    wait_until("all programs have run", lambda: all(file.exists() for file in files))
    texts = [file.read_text() for file in files]
    server = int(texts[0].partition("\nTMUX=")[2].split(",")[1])
    for text in (*texts, str(environment_of(server))):
        assert str(base) in text
        assert "s3cret" not in text
