"""Every interface tells the sender when a message leaves without its worktree snapshot."""

import json

import pytest

from fleettrio import connect
from tests.support.e2e.calls import attach
from tests.support.e2e.mcp_clients import sdk_client, tool_data
from tests.support.in_process import InProcessFleet
from tests.support.repositories import Repo


@pytest.fixture(scope="module")
def host():
    with InProcessFleet("desk", standalone=True) as fleet:
        attach(fleet["desk"], "reader")
        yield fleet["desk"]


@pytest.fixture
def repo(tmp_path):
    return Repo.new(tmp_path / "work", a_py="one\n")


@pytest.fixture
def damaged(repo):
    (repo.folder / ".git" / "index").write_text("damaged")
    return repo


def test_no_warning_if_the_snapshot_is_taken_or_none_is_expected(host, repo, tmp_path):
    for folder in (repo.folder, tmp_path, Repo.new(tmp_path / "empty").folder):
        sent = host.ok("send", "reader@desk", "see a.py", "--json", cwd=folder)
        assert (sent.err, list(sent.json())) == ("", ["trace_id", "messages"])


@pytest.mark.parametrize("options", [(), ("--after", "1h")])
def test_cli_warns(host, damaged, options):
    sent = host.ok("send", "reader", "see a.py", "--json", *options, cwd=damaged.folder)
    assert ["ls-files" in warning for warning in sent.json()["warnings"]] == [True]
    assert "ls-files" in host.ok("send", "reader", "see a.py", *options, cwd=damaged.folder).err


def test_drop_warns_if_the_recipient_has_no_worktree(host, repo):
    host.ok("attach", "--name", "inside", "--takes", "pull", cwd=repo.folder)
    host.ok("token", "create", "--name", "nowhere")
    sent = host.ok("send", "inside,nowhere", "see a.py", "--on-stale", "drop", "--json", cwd=repo.folder)
    assert [warning.split()[0] for warning in sent.json()["warnings"]] == ["nowhere@desk"]


def test_send_that_needs_the_snapshot_fails(host, damaged):
    assert host.cli("send", "reader", "see a.py", "--on-stale", "drop", cwd=damaged.folder).code == 2


def test_batch_warns_only_about_the_affected_line(host, damaged):
    lines = [json.dumps({"to": "reader", "text": "see a.py", **more}) for more in ({}, {"cwd": damaged.cwd}, {})]
    results = host.ok("send", "--lines", given="\n".join(lines).encode()).text.splitlines()
    assert ["warnings" in json.loads(result) for result in results] == [False, True, False]


def test_agent_is_warned_outside_its_own_worktree(host, repo, tmp_path):
    token = host.ok("attach", "--name", "visitor", "--json", cwd=repo.folder).json()["token"]
    other = repo.worktree(tmp_path / "other", "other")
    assert len(host.ok("send", "reader", "hi", "--json", token=token, cwd=other.folder).json()["warnings"]) == 1


def test_python_client_gets_the_warning(host, damaged):
    with connect(home=host.env["FLEETTRIO_HOME"], token=host.operator_token) as client:
        assert ["ls-files" in warning for warning in client.send("reader", "see a.py", cwd=damaged.cwd).warnings] == [
            True
        ]


async def test_mcp_warns(host, damaged):
    token = host.ok("attach", "--name", "author", "--json", cwd=damaged.folder).json()["token"]
    async with sdk_client(host, token, cwd=damaged.folder) as client:
        for options in ({}, {"wait": "answer", "wait_s": 1}):
            result = await client.call_tool("fleet_send", {"to": "reader", "text": "see a.py", **options})
            assert ["ls-files" in warning for warning in tool_data(result)["warnings"]] == [True]
            assert "ls-files" in result.content[0].text
