"""The integration with opencode."""

from fleettrio.integrations.harnesses.opencode import launch, needs, setup
from fleettrio.integrations.harnesses.opencode.dialect import OpenCode
from fleettrio.integrations.harnesses.programs import MCP_NAME
from fleettrio.integrations.harnesses.record import Integration


def _is_server(argv: list[str]) -> bool:
    """Return whether this is a server that terminals share. The private server of one terminal has `--stdio`."""
    if argv[1:2] != ["serve"] or "--stdio" in argv:
        return False
    return "opencode" in argv[0].rpartition("/")[2]


INTEGRATION = Integration(
    install="npm install -g @opencode/cli",
    example="--continue",
    utilities=launch.UTILITIES,
    requirements=launch.REQUIREMENTS,
    launch=launch.launch,
    permit=launch.permit,
    model_option=None,
    needs=needs.NEEDS,
    resume=launch.RESUME,
    plan=setup.plan,
    conflicts=lambda _folder: (),
    dialect=OpenCode(),
    session_file=None,
    prefers_typing=True,  # opencode does not report which session is on the screen
    limits_wakes=False,
    fallback_transport=None,
    transport_variables=(),
    tool_prefix=f"{MCP_NAME}_",
    result_budget=40_000,  # the limit is 50 KiB or 2,000 lines
    line_size=21,
    marks=("OPENCODE_SESSION_ID", "OPENCODE_PID"),  # the commands of version 1 are not the operator either
    hook_variables=(),
    pid_variable=None,
    session_variable="OPENCODE_SESSION_ID",
    session_of_process=None,
    is_shared_server=_is_server,
)
