"""Claude Code hands git work to Codex on another host. Codex fetches it in its sandbox, and replies with a file."""

import json
import re

import pytest

from fleettrio.testing.waiting import wait_until
from tests.integration.launch.conftest import git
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
