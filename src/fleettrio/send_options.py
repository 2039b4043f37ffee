"""The options of a send, by their names in `schema.Send`. Commands, clients and the daemon derive their rules here."""

__all__ = ("SEND_OPTIONS", "SendOption")


class SendOption:
    """What every interface must know about one option."""

    def __init__(
        self,
        flag: str = "",
        *,
        since: str = "",
        neutral: object = False,
        is_advisory: bool = False,
        excludes: tuple[str, ...] = (),
        with_each: bool = True,
    ) -> None:
        self.flag = flag
        """The option of `fleettrio send` that sets it, if there is one."""
        self.since = since
        """The release that introduced it. An earlier daemon refuses a request that names it."""
        self.neutral = neutral
        """The value that asks for no more than an earlier daemon does."""
        self.is_advisory = is_advisory
        """Whether an earlier daemon may send the message without it, whatever its value."""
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
    "any": SendOption("--any", since="0.3", excludes=("live", "claim", "supersedes", "remind_s")),
    "queue": SendOption("--queue", since="0.3", excludes=("live",)),
    "call": SendOption(since="0.3", is_advisory=True),
    "budget": SendOption("--budget", since="0.3"),
    "files": SendOption("--attach", since="0.3", neutral=[], with_each=False),
    "rerun_failed": SendOption("--rerun-failed", since="0.4"),
    "attempts": SendOption("--attempts", since="0.4", neutral=1),
    "fresh": SendOption("--fresh", since="0.4"),
    "same_project": SendOption("--same-project", since="0.4"),
    "directory": SendOption(since="0.4", is_advisory=True),
}
