"""A pool whose members are different clients, on two hosts."""

import json

import pytest

from fleettrio.testing.waiting import wait_until
from tests.real.acp import AcpClient
from tests.real.clients import Client, fleet, word
from tests.real.model import Model


@pytest.mark.clients("claude", "gemini", "pi")
def test_claude_code_an_acp_agent_and_pi_share_a_batch(broker):
    with (
        fleet(broker, "desk", "laptop") as hosts,
        Model() as claude_model,
        Model() as pi_model,
        Model() as gemini_model,
        Client("claude", hosts["desk"], claude_model, "w1").running("launch"),
        Client("pi", hosts["laptop"], pi_model, "w2").running("launch"),
        AcpClient("gemini", hosts["laptop"], gemini_model, "w3").detached_afterwards() as gemini,
    ):
        assert gemini.start() == 0
        members, models = ["w1@desk", "w2@laptop", "w3@laptop"], (claude_model, pi_model, gemini_model)
        wait_until("desk knows the members", lambda: all(map(hosts["desk"].agent, members)))
        gate, texts = word(), [word() for _ in range(9)]
        lines = [json.dumps({"to": members, "any": True, "text": f"HOLD {gate} SAY {text}"}) for text in texts]
        with hosts["desk"].popen("send", "--lines", "--wait", "--timeout", "120s") as batch:
            batch.stdin.write("\n".join(lines).encode() + b"\n")
            batch.stdin.close()
            wait_until("every member has a task", lambda: all(model.saw(gate) for model in models))
            for model in models:
                model.gates[gate].set()
            results = sorted(map(json.loads, batch.stdout), key=lambda result: result["line"])

        assert batch.returncode == 0
        assert [[reply["text"] for reply in result["replies"]] for result in results] == [[text] for text in texts]
        assert {result["replies"][0]["from"] for result in results} == set(members)
        assert [sum(len(model.saw(f"SAY {text}")) for model in models) for text in texts] == [1] * len(texts)
