"""The phrases for what a run's agents have used."""

from fleettrio.schema.runs import RunView, Usage, Window
from fleettrio.transports.text.sanitise import one_line


def total_usage(view: RunView) -> Usage | None:
    total = view.verification_usage
    for task in view.tasks:
        total = task.usage.plus(total) if task.usage else total
    return total


def describe_usage(usage: Usage) -> str:
    models = f" ({one_line(', '.join(usage.models), 200)})" if usage.models else ""
    return f"tokens: {usage.input_tokens:,} in, {usage.output_tokens:,} out{models}"


def describe_window(window: Window) -> str:
    return one_line(f"{window.profile} has used {window.used_percent:g}% of its {window.name} window", 200)
