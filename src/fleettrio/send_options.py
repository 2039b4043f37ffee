"""The options of a send, by their names in `schema.Send`. Commands, clients and the daemon derive their rules here."""


class SendOption:
    """What every interface must know about one option."""

    def __init__(self, flag: str = "", *, excludes: tuple[str, ...] = (), with_each: bool = True) -> None:
        self.flag = flag
        """The option of `fleettrio send` that sets it, if there is one."""
        self.excludes = excludes
        """The options that cannot be combined with it."""
        self.with_each = with_each
        """Whether `send --each` can apply it to every task."""


SEND_OPTIONS = {
    "when": SendOption("--when"),
    "intent": SendOption("--intent"),
    "priority": SendOption("--priority"),
    "expires_s": SendOption("--expires"),
    "after_s": SendOption("--after"),
    "remind_s": SendOption("--remind"),
    "wants_reply": SendOption("--no-reply"),
    "live": SendOption("--live"),
    "supersedes": SendOption("--supersedes", with_each=False),
    "paths": SendOption("--path", with_each=False),
    "cwd": SendOption("--no-causal"),
    "on_stale": SendOption("--on-stale", with_each=False),
    "claim": SendOption("--claim", with_each=False),
    "key": SendOption("--key"),
    "depth": SendOption(),
    "any": SendOption("--any", excludes=("live", "claim", "supersedes", "remind_s")),
    "queue": SendOption("--queue", excludes=("live",)),
    "call": SendOption(),
    "budget": SendOption("--budget"),
    "files": SendOption("--attach", with_each=False),
    "rerun_failed": SendOption("--rerun-failed"),
    "attempts": SendOption("--attempts"),
    "fresh": SendOption("--fresh"),
    "same_project": SendOption("--same-project"),
    "directory": SendOption(),
}
