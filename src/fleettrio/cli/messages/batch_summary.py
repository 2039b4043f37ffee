"""Sum up a batch on standard error, and name the command that completes it."""

import collections
import dataclasses
import shlex
import sys
from collections.abc import Sequence

from fleettrio.cli.common.display import clean_unframed
from fleettrio.cli.common.output import note, print_error
from fleettrio.errors import NO_BROKER, UNKNOWN, is_failure, worst_code
from fleettrio.schema import NotSent, SentStatus
from fleettrio.states import state_word

_MAX_NAMED = 20
_MAX_ERRORS = 10


@dataclasses.dataclass(frozen=True)
class Repeat:
    """The command that runs a batch again with the same keys."""

    arguments: Sequence[str]
    redirection: str = ""

    def command(self, *more: str) -> str:
        return shlex.join(["fleettrio", "send", *self.arguments, *more]) + self.redirection


class Summary:
    """The results that have been printed."""

    def __init__(self) -> None:
        self.codes: set[int] = set()
        self.count = self.failed = self.cancelled = self.unknown = 0
        self.has_keys = True
        """Whether every line has a key of its own, so that the batch can be repeated."""
        self._has_messages = False
        """Whether any line has become a message. Otherwise there is nothing to rerun."""
        self._rerunnable: list[int] = []
        self._others: list[int] = []
        """The lines whose messages have failed or are in doubt, but would not be sent again."""

    def add(self, number: int, code: int, statuses: Sequence[SentStatus], error: NotSent | None) -> None:
        """Count the result of a line, whose exit code is `code`."""
        self.count += 1
        self.codes.add(code)
        self._has_messages |= bool(statuses)
        if code == UNKNOWN:
            self.unknown += 1
        elif not is_failure(code):
            return
        elif not error and all(_is_cancelled(status) for status in statuses if is_failure(status.exit_code)):
            self.cancelled += 1
        else:
            self.failed += 1
        if not error:
            (self._rerunnable if all(status.rerunnable for status in statuses) else self._others).append(number)
        elif code == NO_BROKER or error.reason == "not-sent":  # any other refusal has a hint of its own
            self._rerunnable.append(number)

    @property
    def exit_code(self) -> int:
        return worst_code(self.codes)

    def print_counts(self, total: int) -> None:
        counts = {
            "failed": self.failed,
            "cancelled": self.cancelled,
            "may or may not have been delivered": self.unknown,
        }
        for what, count in counts.items():
            if count:
                note(f"{count} of {total} {what}")

    def print_hints(self, repeat: Repeat | None) -> None:
        """Say how to go on with the failed lines. `repeat` is None for messages that this command has not sent."""
        if self._rerunnable or self._others:
            note("hint: `fleettrio show ID` gives the details of a message")
        if repeat and not self.has_keys and self._rerunnable:
            note("hint: if every line has a `key`, --rerun-failed sends only the failed ones again")
        if not (repeat and self.has_keys):
            return
        if self._others:
            why = "the work may be done or still going on, or was stopped on purpose"
            note(f"--rerun-failed does not send {name_lines(self._others)} again: {why}")
        if self._rerunnable:
            command = repeat.command("--rerun-failed") if self._has_messages else repeat.command()
            print_command(f"to send {name_lines(self._rerunnable)} again", command)


def _is_cancelled(status: SentStatus) -> bool:
    return state_word(status.state, status.reason) in ("cancelled", "superseded")


def name_lines(numbers: Sequence[int]) -> str:
    named = ", ".join(map(str, sorted(numbers)[:_MAX_NAMED]))
    more = f" and {len(numbers) - _MAX_NAMED} more" if len(numbers) > _MAX_NAMED else ""
    return f"line{'s' if len(numbers) > 1 else ''} {named}{more}"


def print_command(purpose: str, command: str) -> None:
    """Print a command on a line of its own, unwrapped, so that it can be copied."""
    note(f"{purpose}:")
    print(f"  {clean_unframed(command)}", file=sys.stderr)


def print_bad_lines(problems: Sequence[tuple[int, str]], hint: str = "") -> None:
    """Print errors by line number. The lines that have the same one share it."""
    alike = collections.defaultdict[str, list[int]](list)
    for number, problem in problems:
        alike[problem].append(number)
    errors = [f"{name_lines(numbers)}: {problem}" for problem, numbers in alike.items()]
    if more := errors[_MAX_ERRORS:]:
        errors[_MAX_ERRORS:] = [f"and {len(more)} other errors"]
    print_error("\n".join(errors), hint)
