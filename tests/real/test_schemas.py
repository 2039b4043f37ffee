"""Every error code and every end of a response that a client declares has been classified.

If a test fails after an update of the client, decide what the new value means, in the source and in the table here.
"""

import json
import mmap
import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from fleettrio.core.model.outage import CREDIT, LOGIN, OVERLOADED, USAGE_LIMIT
from fleettrio.integrations.harnesses import integration_of
from fleettrio.integrations.harnesses.codex.answers import is_partial_answer
from fleettrio.integrations.harnesses.final_message import early_end
from fleettrio.integrations.harnesses.opencode import errors as opencode
from fleettrio.integrations.harnesses.outages import classify
from fleettrio.integrations.harnesses.versions import ask_version
from tests.real.harnesses import TERMINALS

NO_OUTAGE = None
"""The error fails the task, unless its HTTP status or its text shows an outage."""
CODEX_ERRORS = {
    USAGE_LIMIT: "usageLimitExceeded rateLimitExceeded",
    CREDIT: "apiKeySpendLimitExceeded projectSpendLimitExceeded organizationSpendLimitExceeded"
    " gatewaySpendLimitExceeded",
    OVERLOADED: "serverOverloaded internalServerError flexUnavailable policyCapacityUnavailable",
    LOGIN: "unauthorized modelNotFound",
    NO_OUTAGE: "contextWindowExceeded sessionBudgetExceeded cyberPolicy bioPolicy misalignmentPolicyViolation"
    " tooManyDenials inferenceHookDenied badRequest threadRollbackFailed sandboxError activeTurnNotSteerable other"
    " httpConnectionFailed responseStreamConnectionFailed responseStreamDisconnected responseTooManyFailedAttempts",
}
CLAUDE_ERRORS = {
    USAGE_LIMIT: "rate_limit",
    CREDIT: "billing_error account_on_hold",
    OVERLOADED: "overloaded server_error",
    LOGIN: "authentication_failed oauth_org_not_allowed verification_required cloud_credential_error model_not_found",
    NO_OUTAGE: "invalid_request max_output_tokens unknown",
}
CLAUDE_ENDS = {
    "subtype": {
        "whole": "success",
        "unfinished": "error_during_execution error_max_turns error_max_budget_usd error_max_structured_output_retries",
    },
    "terminal_reason": {
        "whole": "completed stop_hook_prevented",
        "unfinished": "blocking_limit rapid_refill_breaker prompt_too_long image_error model_error api_error"
        " malformed_tool_use_exhausted aborted_streaming aborted_tools hook_stopped tool_deferred max_turns"
        " background_requested conversation_ended budget_exhausted five_hour_line_reached"
        " structured_output_retry_exhausted tool_deferred_unavailable turn_setup_failed",
    },
    "stop_reason": {
        "whole": "end_turn stop_sequence tool_use",
        "unfinished": "max_tokens pause_turn server_timeout compaction refusal model_context_window_exceeded"
        " schema_enforcement_failed",
    },
}
OPENCODE_ERRORS = {
    USAGE_LIMIT: "rate-limit quota chatgpt-limit free-limit go-limit",
    CREDIT: "budget-limit model-budget-limit",
    OVERLOADED: "internal timeout transport",
    LOGIN: "auth no-route",
    NO_OUTAGE: "content-filter error invalid-output invalid-request unknown unsupported-operation",
}
OPENCODE_OTHER_NAMES = {"connect", "get", "list", "updated", "use"}
"""Commands, endpoints and events whose names start as those of errors do."""
CLAUDE_SDK = "@anthropic-ai/claude-agent-sdk"


def assert_classified(declared, table, meaning_of):
    """The table may have more values than an older version declares."""
    expected = {value: meaning for meaning, values in table.items() for value in values.split()}
    assert declared
    assert {value: meaning_of(value) for value in declared} == {
        value: expected.get(value, "not classified") for value in declared
    }


def outage_reason(code):
    outage = classify("", code=code)
    return outage.reason if outage else NO_OUTAGE


def offline(home):
    return {"HOME": str(home), "PATH": os.environ["PATH"]}


@pytest.mark.parametrize("client", TERMINALS)
def test_the_installed_version_is_found_and_supported(client, tmp_path):
    version = ask_version(client, [client], offline(tmp_path), tmp_path)
    assert integration_of(client).requirements.check_version(client, version) == []


@pytest.fixture(scope="module")
def codex_schema(tmp_path_factory):
    folder = tmp_path_factory.mktemp("codex")
    command = ["codex", "app-server", "generate-json-schema", "--experimental", "--out", folder]
    subprocess.run(command, env=offline(folder), cwd=folder, check=True)
    return json.loads((folder / "codex_app_server_protocol.v2.schemas.json").read_text())["definitions"]


def variants(schema):
    """Return the names in a Rust enum. A variant with fields is an object with one key."""
    if alternatives := schema.get("oneOf") or schema.get("anyOf"):
        return {name for each in alternatives for name in variants(each)}
    return {*schema.get("enum", ()), *schema.get("properties", ())}


@pytest.mark.clients("codex")
def test_error_codes_of_codex(codex_schema):
    assert_classified(variants(codex_schema["CodexErrorInfo"]), CODEX_ERRORS, outage_reason)


@pytest.mark.clients("codex")
def test_message_phases_of_codex(codex_schema):
    phases = {True: "partial_answer", False: "commentary final_answer"}
    assert_classified(variants(codex_schema["MessagePhase"]), phases, is_partial_answer)


@pytest.mark.clients("codex")
def test_turn_statuses_of_codex(codex_schema):
    """The driver takes only `completed` for a success."""
    assert variants(codex_schema["TurnStatus"]) == {"completed", "interrupted", "failed", "inProgress"}


@pytest.fixture(scope="module")
def claude_types(tmp_path_factory):
    """Return the declarations of the SDK that was released with the installed Claude Code, and those of its API."""
    folder = tmp_path_factory.mktemp("claude")
    version = ask_version("claude", ["claude"], offline(folder), folder)
    listed = subprocess.check_output(["npm", "view", f"{CLAUDE_SDK}@>=0.3", "version", "claudeCodeVersion", "--json"])
    matching = [each["version"] for each in json.loads(listed) if each.get("claudeCodeVersion") == version]
    assert matching, f"no release of {CLAUDE_SDK} belongs to Claude Code {version}"
    options = ["--prefix", folder, "--omit=optional", "--ignore-scripts", "--no-audit", "--no-fund"]
    subprocess.run(["npm", "install", *options, f"{CLAUDE_SDK}@{matching[0]}"], check=True)
    files = [f"{CLAUDE_SDK}/sdk.d.ts", "@anthropic-ai/sdk/resources/beta/messages/messages.d.ts"]
    return "\n".join((folder / "node_modules" / file).read_text() for file in files)


def literals(types, before):
    """Return the strings of each union that follows the pattern `before`."""
    return {value for union in re.findall(rf"{before}([^;]+);", types) for value in re.findall(r"'([^']+)'", union)}


@pytest.mark.clients("claude")
def test_error_codes_of_claude_code(claude_types):
    assert_classified(literals(claude_types, "type SDKAssistantMessageError = "), CLAUDE_ERRORS, outage_reason)


@pytest.mark.clients("claude")
@pytest.mark.parametrize(
    ("field", "before"),
    [
        ("subtype", r"type: 'result';\s+subtype: "),
        ("terminal_reason", "type TerminalReason = "),
        ("stop_reason", "type BetaStopReason = "),
    ],
    ids=CLAUDE_ENDS,
)
def test_ends_of_claude_code(claude_types, field, before):
    def meaning_of(value):
        return "unfinished" if early_end({field: value}) else "whole"

    assert_classified(literals(claude_types, before), CLAUDE_ENDS[field], meaning_of)


def found_in_opencode(pattern):
    """Search the code in its executable. Its schema allows any error type, and is not published for each version."""
    with Path(shutil.which("opencode")).open("rb") as file, mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as code:
        return {found.decode() for found in re.findall(pattern, code)}


@pytest.mark.clients("opencode")
def test_error_types_of_opencode():
    declared = found_in_opencode(rb'"provider\.([a-z-]+)"') - OPENCODE_OTHER_NAMES
    assert_classified(declared, OPENCODE_ERRORS, lambda name: opencode.OUTAGES.get(f"provider.{name}"))


@pytest.mark.clients("opencode")
def test_finish_reasons_of_opencode():
    declared = {reason for listed in found_in_opencode(rb'\["stop","length"[^\]]*\]') for reason in json.loads(listed)}
    ends = {"whole": "stop", "unfinished": "length tool-calls content-filter pause error other unknown"}
    assert_classified(declared, ends, lambda reason: "unfinished" if opencode.problem_of_finish(reason) else "whole")
