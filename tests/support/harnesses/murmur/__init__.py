"""The integration with `murmur`, an imaginary harness that runs the command after `--hook` for each prompt."""

from fleettrio.ids import WallMs
from fleettrio.integrations.edits.conflicts import Conflict
from fleettrio.integrations.edits.entries import FileEdit
from fleettrio.integrations.edits.plans import Plan, home_of
from fleettrio.integrations.harnesses.dialect import Dialect, EventType, HookEvent
from fleettrio.integrations.harnesses.launch import Launch
from fleettrio.integrations.harnesses.programs import hook_command
from fleettrio.integrations.harnesses.record import Integration
from fleettrio.integrations.harnesses.reports import AgentState, Report, SessionFile
from fleettrio.integrations.harnesses.requirements import Requirements
from fleettrio.integrations.harnesses.resume import Resume


class Murmur(Dialect):
    queues = False
    begins_idle = False

    def event_of(self, fields):
        session, prompt, log = fields.text("chat"), fields.text("said"), fields.text("log")
        return HookEvent(kind=EventType.PROMPT, name="said", session=session, prompt=prompt, transcript=log)

    def accepts_context(self, event):
        return True

    def context(self, event, text):
        return f"<heard>\n{text}\n</heard>\n".encode()


def read_log(path, _session):
    """Parse the log, whose only line gives the time at which the last turn ended."""
    return Report(AgentState.IDLE, WallMs(int(path.read_text().removeprefix("quiet since "))))


def plan(env, style):
    folder = home_of(env) / ".murmur"
    return Plan(
        folder, (FileEdit(folder / "hook", hook_command("murmur", style).encode(), b"fleettrio"),), "Restart it."
    )


INTEGRATION = Integration(
    install="pip install murmur",
    example="--quiet",
    utilities=frozenset({"login"}),
    requirements=Requirements(package="murmur", version="1.0.0"),
    launch=lambda _program, arguments, _env: Launch(("--hook", hook_command("murmur"), *arguments)),
    permit=None,
    model_option=None,
    needs=None,
    resume=Resume(arguments=("--chat",), flags=frozenset({"--quiet"})),
    plan=plan,
    conflicts=lambda folder: [Conflict(file, "disables the hook") for file in folder.glob("no-hooks")],
    dialect=Murmur(),
    session_file=SessionFile(read_log),
    prefers_typing=False,
    limits_wakes=False,
    fallback_transport="whisper",
    transport_variables=(),
    tool_prefix="",
    result_budget=10_000,
    line_size=0,
    marks=(),
    hook_variables=(),
    pid_variable=None,
    session_variable=None,
    session_of_process=None,
    is_shared_server=None,
)
