"""The integration with Qwen Code."""

from fleettrio.integrations.harnesses.programs import MCP_NAME
from fleettrio.integrations.harnesses.qwen import launch
from fleettrio.integrations.harnesses.qwen.dialect import Qwen
from fleettrio.integrations.harnesses.record import Integration

INTEGRATION = Integration(
    install="npm install -g @qwen-code/qwen-code",
    example="--approval-mode auto-edit",
    utilities=launch.UTILITIES,
    requirements=launch.REQUIREMENTS,
    launch=launch.launch,
    permit=launch.permit,
    model_option="--model",
    needs=None,
    resume=launch.RESUME,
    plan=None,
    conflicts=None,
    dialect=Qwen(),
    session_file=None,
    prefers_typing=False,
    limits_wakes=False,
    fallback_transport="input-file",
    transport_variables=(),
    tool_prefix=f"mcp__{MCP_NAME}__",
    result_budget=11_000,  # the limit is 25,000 characters or 1,000 lines, and a result is shown as both JSON and text
    line_size=12,
    marks=("QWEN_CODE_SESSION_ID",),
    hook_variables=("QWEN_CODE_LAUNCHER_PID",),
    pid_variable="QWEN_CODE_LAUNCHER_PID",
    session_variable="QWEN_CODE_SESSION_ID",
    session_of_process=None,
    is_shared_server=None,
)
