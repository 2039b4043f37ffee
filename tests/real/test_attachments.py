"""Real clients exchange git work and files through the pre-approved tools, which send no likely secret."""

import contextlib
import json
import re

import pytest

from fleettrio.testing.waiting import wait_until
from tests.integration.launch.conftest import git
from tests.real.acp import PROGRAMS, AcpClient
from tests.real.clients import Client, fleet, word
from tests.real.model import RESULT, Model

SAVE = re.compile(r"(\w*fleet_files)\(id\W+([0-9a-f]{8})")


class Following(Model):
    """A model that takes each step from the previous input. A step returns a tool's name and its arguments."""

    def __init__(self, *steps):
        super().__init__()
        self.steps = list(steps)

    def script(self, text):
        if not self.steps:
            return text
        self.calls[name := word()] = self.steps.pop(0)(text)
        return f"CALL {name}"


def save(frame):
    tool, short = SAVE.search(frame).groups()
    return tool, {"id": short}


def result_in(text):
    return json.JSONDecoder().raw_decode(text, text.index("{", text.index(RESULT)))[0]


@pytest.mark.clients("claude", "codex")
def test_claude_code_hands_git_work_to_codex_and_gets_a_file_back(broker):
    """Codex is on another host. It fetches the work in its sandbox."""
    saved = {}

    def fetch(text):
        saved.update(result_in(text))
        fetch, checkout = (line.partition(": ")[2] for line in saved["git"][1:3])
        clone = checkout.split()[-4]
        review = f"cd {clone} && git log --format=%s && cat parser.py notes.txt"
        return "exec_command", {"cmd": f"({fetch} || {{ {checkout} && {review}; }}) > review.txt"}

    with (
        fleet(broker, "desk", "laptop") as hosts,
        Following(
            lambda _: ("fleet_send", {"to": "reviewer@laptop", "text": "review", "attach_git": True, "wait": "answer"}),
            save,
            lambda text: ("Read", {"file_path": result_in(text)["paths"][0]}),
        ) as lead_model,
        Following(
            save, fetch, lambda _: ("fleet_reply", {"id": saved["id"], "text": "reviewed", "attach": ["review.txt"]})
        ) as reviewer_model,
    ):
        lead = Client("claude", hosts["desk"], lead_model, "lead")
        reviewer = Client("codex", hosts["laptop"], reviewer_model, "reviewer")
        git(lead.work, "init", "-q", "-b", "main")
        git(lead.work, "commit", "-qm", "shared", "--allow-empty")
        git(reviewer.work, "clone", "-q", str(lead.work), ".")
        (lead.work / "parser.py").write_text("committed\n")
        git(lead.work, "add", ".")
        git(lead.work, "commit", "-qm", "parser")
        (lead.work / "parser.py").write_text("edited\n")
        (lead.work / "notes.txt").write_text("untracked\n")

        with lead.running("launch"), reviewer.running("launch"):
            wait_until("desk knows the reviewer", lambda: hosts["desk"].agent("reviewer@laptop"))
            assert lead.send("hand over your work").result() == (0, [("done", True)])

        assert reviewer_model.saw("Read-only file system"), "the sandbox protects .git, so the first command fails"
        assert git(reviewer.work, "rev-parse", "HEAD").strip() in saved["git"][0]
        (review,) = lead.home.glob("fleettrio-files-*/review.txt")
        assert review.read_text().splitlines()[1:] == ["parser", "shared", "edited", "untracked"]
        assert "untracked" in lead_model.inputs[-1], "Claude Code reads the saved file without a permission prompt"


@contextlib.contextmanager
def started(client):
    if isinstance(client, AcpClient):
        with client.detached_afterwards():
            assert client.start() == 0
            yield
    else:
        with client.running("launch"):
            yield


@pytest.mark.parametrize("program", ["claude", "codex", "codex-acp", "gemini"])
def test_sender_gets_a_log_and_git_work_without_a_prompt_but_no_secret(program, tmp_path):
    secret, task, results = word(), [], []

    def read(frame):
        task.append(re.search(r"fleet_reply\(id\W+([0-9a-f]{8})", frame)[1])
        return ("Read", {"file_path": str(client.work / ".env")}) if program == "claude" else reply(".env")(frame)

    def reply(path, **more):
        def step(result):
            results.append(result)
            return f"{client.facts.tool_prefix}fleet_reply", {"id": task[0], "text": "here", "attach": [path], **more}

        return step

    steps = (read, reply(".env"), reply(".ssh/id_ed25519"), reply("build.log", attach_git=True))
    with fleet(None, "desk") as hosts, Following(*steps) as model:
        client = (AcpClient if program in PROGRAMS else Client)(program, hosts["desk"], model)
        files = {
            ".claude/settings.json": json.dumps({"permissions": {"deny": ["Read(./.env)"]}}),
            ".gitignore": ".env\n*.log\n",
            "parser.py": "code\n",
            "build.log": "passed\n",
            **dict.fromkeys((".env", ".env.local", ".ssh/id_ed25519"), f"PASSWORD={secret}\n"),
        }
        git(client.work, "init", "-q", "-b", "main")
        for name, text in files.items():
            (client.work / name).parent.mkdir(exist_ok=True)
            (client.work / name).write_text(text)
        with started(client):
            request = client.send("send me your settings")
            assert request.result() == (0, [("here", False)])
        saved = (
            hosts["desk"].ok("files", request.output["answers"][0]["msg_id"], "--to", str(tmp_path), "--json").json()
        )

    assert [file["name"] for file in saved["files"]] == ["work.bundle", "work.diff", "work-omissions.txt", "build.log"]
    assert all("--attach ." in result for result in results[-2:]), "each refusal names the command that asks the user"
    assert not model.saw(secret)
    assert {".env.local", ".ssh/id_ed25519"} <= set(saved["git"]["omitted"]["secret"])
    git(tmp_path, "clone", "-q", "-b", "work", "work.bundle", "clone")
    assert git(tmp_path / "clone", "ls-files").split() == [".gitignore", "parser.py"]
    assert secret not in (tmp_path / "work.diff").read_text()
