"""The integration with opencode."""

from fleettrio.integrations.harnesses.opencode import launch, needs, setup
from fleettrio.integrations.harnesses.opencode.dialect import OpenCode
from fleettrio.integrations.harnesses.programs import MCP_NAME
from fleettrio.integrations.harnesses.record import Integration

INTEGRATION = Integration(
    install="npm install -g opencode-ai",
    example="--continue",
    utilities=launch.UTILITIES,
    requirements=launch.REQUIREMENTS,
    launch=launch.launch,
    permit=launch.permit,
    needs=needs.NEEDS,
    resume=launch.RESUME,
    plan=setup.plan,
    conflicts=lambda _folder: (),
    dialect=OpenCode(),
    session_file=None,
    prefers_typing=True,  # opencode does not report which session is on the screen
    limits_wakes=False,
    has_http_api=True,
    fallback_transport=None,
    transport_variables=("OPENCODE_SERVER_USERNAME", "OPENCODE_SERVER_PASSWORD"),
    tool_prefix=f"{MCP_NAME}_",
    result_budget=40_000,  # the limit is 50 KiB or 2,000 lines
    line_size=21,
    marks=("OPENCODE_PID",),
    hook_variables=("OPENCODE_PID",),
    pid_variable=None,
    session_variable=None,
    session_of_process=None,
    is_shared_server=None,
)
