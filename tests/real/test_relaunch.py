"""`fleettrio relaunch` after the daemon and every process of a real client have been killed."""

import json
import re

import pytest

from fleettrio.core.model.endings import END_DETAILS
from fleettrio.errors import FAILED
from fleettrio.ids import short_id
from fleettrio.testing.waiting import wait_until
from fleettrio.transports.text.frame import withdrawal
from tests.real.clients import Client, fleet, word
from tests.real.harnesses import TERMINALS
from tests.real.model import Model
from tests.support.e2e.calls import send, view, wait_state


@pytest.fixture(params=TERMINALS)
def client(request):
    with fleet(None, "desk") as hosts, Model() as model:
        client = Client(request.param, hosts["desk"], model)
        yield client
        client.end_processes()


def relaunch(client, env=None):
    done = client.host.cli("relaunch", "--json", env=env or client.env)
    assert done.code == 0, (done.text, done.err)
    return [one["outcome"] for one in done.json()["agents"]]


def reboot(client):
    client.host.kill()
    client.end_processes()
    client.host.up()


def test_conversation_returns_and_only_queued_messages_are_delivered(client):
    host, model = client.host, client.model
    cleared, earlier, interrupted, queued = (word() for _ in range(4))
    with client.running("launch"):
        assert client.send(f"SAY {cleared}").result() == (0, [(cleared, True)])
        client.wait_status("idle")
        client.prompt(client.facts.clear)
        wait_until("the conversation is cleared", lambda: cleared not in client.screen())
        assert client.send(f"SAY {earlier}").result() == (0, [(earlier, True)])
        task = send(host, client.name, f"HOLD forever SAY {interrupted}", wants_reply=True).msg_id
        client.wait_model(interrupted)
        wait_state(host, task, "injected")
        reboot(client)
    assert wait_state(host, task, "ended").detail == END_DETAILS["session"]
    failed = short_id(task)
    task = send(host, client.name, f"SAY {queued}", wants_reply=True).msg_id
    assert relaunch(client) == ["resumed"]
    wait_state(host, task, "answered")
    assert (earlier in model.conversation, cleared in model.conversation) == (True, False)
    assert withdrawal([failed]) in model.conversation
    # Codex reports its start with the first prompt, so that prompt's own task may be listed.
    assert failed not in "".join(re.findall(r"not answered yet: ([^\\\n]*)", model.conversation))
    assert relaunch(client) == []
    assert client.send("REPLY again").result() == (0, [("again", False)])
    assert len(model.saw(f"SAY {queued}")) == 1
    assert all(queued in text for text in model.saw(interrupted)[1:]), "it reappears only as history"


def test_agent_that_never_had_a_prompt_returns(client):
    with client.running("launch"):
        reboot(client)
    assert relaunch(client) in (["fresh"], ["resumed"])
    client.assert_answers()


def without(env, *names):
    return {name: value for name, value in env.items() if name not in names}


def selecting(client, model):
    """Return the variables that make the client use `model`, writing another configuration folder if it needs one."""
    folders = {"codex": ("CODEX_HOME", ".codex"), "pi": ("PI_CODING_AGENT_DIR", ".pi/agent")}
    if client.harness == "opencode":
        settings = client.facts.files(model.url, client.work)[".config/opencode/opencode.json"]
        return {"OPENCODE_CONFIG_CONTENT": json.dumps(settings)}
    if client.harness not in folders:
        return client.facts.env(model.url)
    for name, content in client.facts.files(model.url, client.work).items():
        (path := client.home / "other" / name).parent.mkdir(parents=True, exist_ok=True)
        path.write_text(content if isinstance(content, str) else json.dumps(content))
    variable, folder = folders[client.harness]
    return {variable: str(client.home / "other" / folder)}


def test_conversation_stays_with_its_provider_in_a_shell_that_selects_another(client):
    with client.running("launch"):
        assert client.send(f"SAY {(earlier := word())}").result() == (0, [(earlier, True)])
        reboot(client)
    with Model() as other:
        assert relaunch(client, client.env | selecting(client, other)) == ["resumed"]
        client.assert_answers()
        assert (earlier in client.model.conversation, other.conversation) == (True, "")


@pytest.mark.parametrize("client", ["claude"], indirect=True)
def test_base_url_returns_in_a_shell_without_it(client):
    with client.running("launch"):
        client.assert_answers()
        reboot(client)
    assert relaunch(client, without(client.env, "ANTHROPIC_BASE_URL")) == ["resumed"]
    client.assert_answers()


@pytest.mark.parametrize("client", ["opencode"], indirect=True)
def test_agent_whose_permissions_were_in_a_variable_returns_only_with_it(client):
    file = client.home / ".config/opencode/opencode.json"
    file.write_text(json.dumps(without(json.loads(file.read_text()), "permissions")))
    client.env["OPENCODE_CONFIG_CONTENT"] = '{"permissions":[{"action":"shell","resource":"*","effect":"ask"}]}'
    with client.running("launch"):
        client.assert_answers()
        reboot(client)
    task = send(client.host, client.name, client.touch(touched := client.work / "touched")).msg_id
    done = client.host.cli("relaunch", "--json", env=without(client.env, "OPENCODE_CONFIG_CONTENT"))
    assert (done.code, done.json()["agents"][0]["differences"]) == (FAILED, ["OPENCODE_CONFIG_CONTENT"])
    assert (client.status(), view(client.host, task).state) == ("away", "waiting")
    assert relaunch(client) == ["resumed"]
    client.wait_status("blocked")
    assert not touched.exists()


@pytest.mark.parametrize("client", ["codex"], indirect=True)
def test_sandbox_setting_on_the_command_line_returns(client):
    with (client.home / ".codex/config.toml").open("a") as config:
        config.write("[sandbox_workspace_write]\nnetwork_access = true\n")
    with client.running("launch", "-c sandbox_workspace_write.network_access=false"):
        client.assert_answers()
        reboot(client)
    assert relaunch(client) == ["resumed"]
    client.assert_answers()
    assert set(re.findall(r"Network access is (\w+)", client.model.conversation)) == {"restricted"}
