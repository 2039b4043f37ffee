"""The integration with Codex."""

from fleettrio.integrations.harnesses.codex import launch, needs, sessions, setup
from fleettrio.integrations.harnesses.codex.dialect import Codex
from fleettrio.integrations.harnesses.record import Integration
from fleettrio.integrations.harnesses.reports import SessionFile


def _is_server(argv: list[str]) -> bool:
    """Return whether this is Codex's `app-server`, which the first session starts and later sessions share."""
    return "app-server" in argv[1:4] and any("codex" in arg.rpartition("/")[2] for arg in argv[:3])


INTEGRATION = Integration(
    install="npm install -g @openai/codex",
    example="--search",
    utilities=launch.UTILITIES,
    requirements=launch.REQUIREMENTS,
    launch=launch.launch,
    permit=launch.permit,
    model_option="--model",
    needs=needs.NEEDS,
    resume=launch.RESUME,
    plan=setup.plan,
    conflicts=setup.conflicts,
    dialect=Codex(),
    session_file=SessionFile(sessions.last_turn),
    prefers_typing=False,
    limits_wakes=False,
    fallback_transport="codex-queue",
    transport_variables=("CODEX_HOME",),
    tool_prefix="",  # the tools are listed unchanged in a namespace
    result_budget=9_000,  # the limit is 10,000 bytes
    line_size=0,
    marks=("CODEX_THREAD_ID",),
    hook_variables=(),
    pid_variable=None,
    session_variable="CODEX_THREAD_ID",
    session_of_process=None,
    is_shared_server=_is_server,
)
