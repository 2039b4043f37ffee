"""What a run tells a verifier, and those who close the gaps that it has found."""

from collections.abc import Collection, Sequence

from fleettrio.runs.model.records import Claim

_MAX_OTHERS = 60
_OPENING = """\
Verify work that other agents have done. Your files have all of it, and `git diff {base}` shows it. The check passes, \
but that proves little: tests may be missing or unable to fail, and comments may claim too much.

For each task below:

1. List what its text requires, item by item.
2. Try each requirement as a user would, by running the program or calling its public interface. Reading the code is \
not enough. Look for omitted parts, stubs, hard-coded results, crashes, and code that nothing calls.
3. For each requirement that is not met, add a test that fails now, and that any correct implementation would pass. \
Run the check, and make sure that its output names that test as a failure.

A gap is a requirement of the task's text that fails in ordinary use, or in a case that the text names. These are not \
gaps: style, a design that you would prefer, behaviour that the text leaves open, rare inputs and combinations of \
features that it does not mention, faults that the base already has, what a later task has changed on purpose, and \
what only a person can do. Correct work is common, so do not look for a gap at any price.

Fix nothing. Change no file except to add those tests, and keep scratch files in /tmp. Put the tests where the check \
already runs them, in files that hold only tests: if possible, in a new file for each task. Give each a unique name, \
and import what may be missing inside the test, so that its file can be loaded. \
Nobody is watching, or can answer a question."""
_FORM = """\
End your answer with one line for each of the tasks {numbers}, in one of these two forms and with nothing else on it. \
N is the number in the task's heading above, and not one that the plan's own text uses. \
If a task has several gaps, give it a line for each.

Task N: done
Task N: gap: NAME_OF_THE_TEST: what is missing"""
_REPAIR = (
    "A verifier has found that these requirements are not met, and has added a failing test for each. The tests are in "
    "your files, with all the finished work. Make them pass by completing the work, and keep all else that it does. "
    "Leave the tests as they are. Only if one demands what the task's text does not, remove it, and say why."
)


def verifier_prompt(base: str, numbers: Collection[int], texts: str, others: Sequence[str]) -> str:
    """`others` are the titles of the other tasks whose work it finds."""
    listed = "".join(f"\n- {title}" for title in others[:_MAX_OTHERS])
    rest = f"Your files also have the work of these tasks, which you need not verify:{listed}" if others else ""
    return "\n\n".join(filter(None, (_OPENING.format(base=base), texts, rest, _form(numbers))))


def verdicts_prompt(numbers: Collection[int], edited: Sequence[str]) -> str:
    """Ask again for the lines about all of these tasks."""
    undo = f"You have changed more than tests: {', '.join(edited)}. Undo that, and judge the work without it. "
    return undo + _form(numbers) if edited else _form(numbers)


def gaps_prompt(gaps: Sequence[Claim], output: str, texts: str) -> str:
    """`gaps` are all whose tests it gets."""
    lines = "\n".join(gap.line if gap.is_shown else f"{gap.line} (its test has not been seen to fail)" for gap in gaps)
    return "\n\n".join((_REPAIR, lines, f"The check reports these failures:\n{output}", texts))


def describe_gaps(gaps: Sequence[Claim]) -> str:
    """Describe gaps that are still open, for a follow-up or the next run."""
    return "\n".join(
        f"A verifier has found this gap: {claim.gap}\nThis test shows it. Add it if it is missing:\n{claim.patch}"
        for claim in gaps
    )


def _form(numbers: Collection[int]) -> str:
    return _FORM.format(numbers=", ".join(map(str, numbers)))
