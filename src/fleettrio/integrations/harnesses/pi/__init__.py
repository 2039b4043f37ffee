"""The integration with pi."""

from fleettrio.integrations.harnesses.pi import launch
from fleettrio.integrations.harnesses.pi.dialect import Pi
from fleettrio.integrations.harnesses.programs import MCP_NAME
from fleettrio.integrations.harnesses.record import Integration

INTEGRATION = Integration(
    install="npm install -g @earendil-works/pi-coding-agent",
    example="--tools 'read,grep,find,ls,mcp__fleet__*'",
    utilities=launch.UTILITIES,
    requirements=launch.REQUIREMENTS,
    launch=launch.launch,
    permit=None,
    model_option="--model",
    needs=None,
    resume=launch.RESUME,
    plan=None,
    conflicts=None,
    dialect=Pi(),
    session_file=None,
    prefers_typing=False,
    limits_wakes=False,
    fallback_transport=None,
    transport_variables=(),
    tool_prefix=f"mcp__{MCP_NAME}__",
    result_budget=18_000,  # the limit is 20 KiB
    line_size=0,
    marks=("PI_CODING_AGENT",),
    hook_variables=(),
    pid_variable=None,
    session_variable=None,
    session_of_process=None,
    is_shared_server=None,
)
