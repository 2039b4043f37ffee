"""A conversation is given up only if the program cannot restore it, and not for a passing error."""

import pytest
import trio

from fleettrio.acp.connection import AgentError, Failure
from fleettrio.acp.session import RETRY_DELAYS_S, open_session
from fleettrio.config.paths import resolve_paths
from fleettrio.errors import ConfigError
from fleettrio.integrations.acp.command import AcpCommand

ATTEMPTS = 1 + len(RETRY_DELAYS_S)
INTERNAL, MISSING, OVERLOADED = -32603, -32002, -32004


class Program:
    """Fails each request to restore a conversation with the next of `codes`, until there are none."""

    def __init__(self, *codes, resumes=False, info=None):
        self.info = info
        self.codes, self.calls = [*codes], []
        self.can = {"loadSession": True, "sessionCapabilities": {"resume": {}} if resumes else {}}

    async def call(self, method, **_):
        if method == "initialize":
            return {"protocolVersion": 1, "agentCapabilities": self.can, "agentInfo": self.info}
        self.calls.append(method.removeprefix("session/"))
        if method != "session/new" and self.codes:
            raise AgentError({"code": self.codes.pop(0), "message": "it failed"})
        return {"sessionId": "new"}

    async def open(self):
        return await open_session(self, AcpCommand(argv=("program",)), "saved")


@pytest.mark.parametrize(
    ("codes", "loads", "session"),
    [
        ([INTERNAL], 2, "saved"),
        ([OVERLOADED, INTERNAL, None], 4, "saved"),
        ([INTERNAL] * ATTEMPTS, ATTEMPTS, "new"),
        ([MISSING], 1, "new"),
        ([-32602], 1, "new"),
        ([OVERLOADED, MISSING], 2, "new"),
    ],
)
async def test_only_an_error_that_may_pass_is_retried(autojump_clock, codes, loads, session):
    opened = await (program := Program(*codes)).open()
    assert (program.calls.count("load"), opened.id, bool(opened.not_restored)) == (loads, session, session == "new")


@pytest.mark.parametrize("saved", ["saved", ""])
async def test_a_program_that_is_still_starting_gets_its_time(autojump_clock, saved):
    class Slow(Program):
        async def call(self, method, **params):
            if method != "initialize" and trio.current_time() < 60:
                raise AgentError({"code": INTERNAL, "data": {"errorName": "ServiceUnavailableError"}})
            return await super().call(method, **params)

    assert (await open_session(Slow(), AcpCommand(argv=("program",)), saved)).id == (saved or "new")


async def test_each_method_is_retried_by_its_own_error(autojump_clock):
    opened = await (program := Program(-32601, INTERNAL, resumes=True)).open()
    assert (program.calls, opened.id) == (["resume", "load", "load"], "saved")


@pytest.mark.parametrize("code", [-32003, OVERLOADED])
async def test_lasting_outage_keeps_the_conversation(autojump_clock, code):
    with pytest.raises(Failure) as raised:
        await (program := Program(*[code] * ATTEMPTS)).open()
    assert raised.value.outage is not None
    assert "new" not in program.calls


@pytest.mark.parametrize(
    ("info", "listed", "is_ordered"),
    [
        ({"name": "gemini-cli", "version": "0.74.1"}, "[]", True),
        ({"name": "gemini-cli", "version": "0.60.0"}, "[]", False),
        ({"name": "gemini-cli", "version": "local"}, "[]", False),
        ({"name": "other", "version": "9.0"}, '["program"]', False),
        ({"name": "other"}, '["other"]', True),
        (None, '["program"]', True),
        (None, '["program"', False),
    ],
)
async def test_only_a_tested_or_listed_program_counts_as_ordered(tmp_path, monkeypatch, info, listed, is_ordered):
    monkeypatch.setenv("FLEETTRIO_HOME", str(tmp_path))
    path = resolve_paths({"FLEETTRIO_HOME": str(tmp_path)}).config_file
    path.parent.mkdir(exist_ok=True)
    path.write_text(f"[clients]\nacp_ordered = {listed}\n")
    assert (await Program(info=info).open()).is_ordered == is_ordered


@pytest.mark.parametrize(
    ("name", "version"),
    [("Copilot", "2.0.0"), ("qwen-code", "0.20.0"), ("gemini-cli", "1.0.0"), ("@agentclientprotocol/codex-acp", "3.0")],
)
async def test_known_program_of_an_unsupported_version_opens_no_session(name, version):
    program = Program(info={"name": name, "version": version})
    with pytest.raises(ConfigError, match=version):
        await program.open()
    assert program.calls == []
