"""The integration with Claude Code."""

from fleettrio.integrations.harnesses.claude import launch, needs, sessions, setup
from fleettrio.integrations.harnesses.claude.dialect import Claude
from fleettrio.integrations.harnesses.programs import MCP_NAME
from fleettrio.integrations.harnesses.record import Integration
from fleettrio.integrations.harnesses.reports import SessionFile

INTEGRATION = Integration(
    install="npm install -g @anthropic-ai/claude-code",
    example="--model opus",
    utilities=launch.UTILITIES,
    requirements=launch.REQUIREMENTS,
    launch=launch.launch,
    permit=launch.permit,
    model_option="--model",
    needs=needs.NEEDS,
    resume=launch.RESUME,
    plan=setup.plan,
    conflicts=setup.conflicts,
    dialect=Claude(),
    session_file=SessionFile(
        sessions.read_status, sessions.find_status_file, sessions.watch_interrupts, sessions.explain_end
    ),
    prefers_typing=False,
    limits_wakes=True,
    fallback_transport=None,
    transport_variables=(),
    tool_prefix=f"mcp__{MCP_NAME}__",
    result_budget=24_000,  # the limit is 25,000 tokens
    line_size=0,
    marks=("CLAUDECODE", "CLAUDE_CODE_SESSION_ID"),
    hook_variables=("CLAUDE_PID", "CLAUDE_CODE_SESSION_ID"),
    pid_variable="CLAUDE_PID",
    session_variable="CLAUDE_CODE_SESSION_ID",
    session_of_process=sessions.session_of_process,
    is_shared_server=None,
)
