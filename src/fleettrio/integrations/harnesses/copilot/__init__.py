"""The integration with GitHub Copilot CLI."""

from fleettrio.integrations.harnesses.copilot import launch, sessions
from fleettrio.integrations.harnesses.copilot.dialect import Copilot
from fleettrio.integrations.harnesses.programs import MCP_NAME
from fleettrio.integrations.harnesses.record import Integration
from fleettrio.integrations.harnesses.reports import SessionFile

INTEGRATION = Integration(
    install="npm install -g @github/copilot",
    example="--continue",
    utilities=launch.UTILITIES,
    requirements=launch.REQUIREMENTS,
    launch=launch.launch,
    permit=launch.permit,
    model_option="--model",
    needs=None,
    resume=launch.RESUME,
    plan=None,
    conflicts=None,
    dialect=Copilot(),
    session_file=SessionFile(sessions.current_state),
    prefers_typing=False,
    limits_wakes=False,
    fallback_transport=None,
    transport_variables=(),
    tool_prefix=f"{MCP_NAME}-",
    result_budget=9_000,  # the limit is 20 KiB for the text and the structured content together
    line_size=0,
    marks=("COPILOT_CLI",),
    hook_variables=(),
    pid_variable=None,
    session_variable=None,
    session_of_process=None,
    is_shared_server=None,
)
