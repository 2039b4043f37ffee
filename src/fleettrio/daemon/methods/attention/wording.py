"""The sentence and the command of each item.

The host that shows an item words it, from its fields. Another host therefore cannot choose a command for the operator
to paste. A sentence quotes no message and no client, because a notification takes it off the host.
"""

from shlex import quote

from msgspec.structs import replace

from fleettrio._util.phrases import counted
from fleettrio.ids import short_id
from fleettrio.schema.attention import AttentionItem
from fleettrio.states import OUTAGE_FIXES, inactive_text, outage_text
from fleettrio.transports.text.sanitise import one_line

PREVIEW = 200
_FIELD = 140
_RUN_STATES = {"finished": "has finished", "stalled": "has stalled", "refused": "could not start"}


def unreached(host: str, reason: str, error: str, here: str) -> AttentionItem:
    """Return the item for a host that did not answer."""
    item = AttentionItem(id=f"unreached@{host}", kind="unreached", host=host, reason=reason, preview=error)
    return worded(item, host, here)


def worded(item: AttentionItem, host: str, here: str) -> AttentionItem:
    """Return an item of `host` as the host `here` shows it."""
    names = ("kind", "agent", "msg_id", "trace_id", "target", "state", "reason")
    item = replace(
        item,
        **{name: one_line(getattr(item, name), _FIELD) for name in names},
        id=f"{one_line(item.id.partition('@')[0], _FIELD)}@{host}",
        host=host,
        preview=one_line(item.preview, PREVIEW),
    )
    item.text, command = _words(item, here)
    item.command = f"fleettrio {command}"
    return item


def _words(item: AttentionItem, here: str) -> tuple[str, str]:
    agent, host, reason = item.agent, item.host, item.reason
    message = quote(short_id(item.msg_id) if host == here else f"{short_id(item.msg_id)}@{host}")
    resume = f"resume {quote(item.target) if item.target else '--all'}"
    match item.kind:
        case "unreached":
            why = "its release is too old" if reason == "unknown-kind" else reason
            fix = f"host grant {here} manage:{host}" if reason == "not-granted" else f"ping {host}"
            return f"{host} did not answer ({why}), so this list may be incomplete", fix
        case "question":
            return f"{agent} asks a question", f"answer {message} 'TEXT'"
        case "blocked" | "inactive":
            text = f"{agent} is blocked at a dialog" if item.kind == "blocked" else inactive_text(agent)
            return text, f"peek {quote(agent)}"
        case "unavailable":
            advice = f"first {OUTAGE_FIXES[reason]}" if reason in OUTAGE_FIXES else "it is tried again automatically"
            return f"{outage_text(agent, reason)}; {advice}", resume
        case "held":
            which = f"for {agent}" if agent else "that may have been cancelled after its backup"
            return f"{host} holds {counted(item.count, 'message')} {which} ({reason})", resume
        case "stalled":
            look = f"show {message}" if item.msg_id else "list"
            fix = f"relaunch {quote(item.target)}" if item.target else look
            return f"tasks from {host} are stalled at {agent} ({reason})", fix
        case "run":
            return _run_words(item, here)
        case "unfetched":
            return f"{agent} was stopped with work that you have not fetched", f"fetch {quote(agent)}"
        case "task" | "unknown":
            cause = ": ".join(filter(None, (item.state, reason)))
            what = f"a request to {item.target}" if item.target else "a message"
            lost = f"{what} may not have reached {agent}"
            text = f"a task for {agent} got no answer" if item.kind == "task" else lost
            return f"{text} ({cause})", f"show {message}"
        case "message":
            return f"{agent} sent you a message", "inbox --take" if host == here else f"inbox --take --host {host}"
        case "more":
            return f"{host} has {item.count} older items of the kind {reason}", f"status --dismiss {quote(item.id)}"
    return f"{host} has an item that only a later release can show ({item.kind})", f"ping {host}"


def _run_words(item: AttentionItem, here: str) -> tuple[str, str]:
    if item.state == "unreadable":
        place = f"its commits are in runs/{item.target}/repo.git in the state directory"
        return f"{item.host} cannot read the database of a run; {place}", f"status --dismiss {quote(item.id)}"
    name = item.target if item.host == here else f"{item.target}@{item.host}"
    state = _RUN_STATES.get(item.state, f"is {item.state}")
    cause = ", but not every task succeeded" if item.reason == "incomplete" else item.reason and f" ({item.reason})"
    return f"the run {name} {state}{cause}", f"review --name {quote(name)}"
