"""Add to the pytest summary how many seeds injected each fault."""

from __future__ import annotations

from collections import Counter

import pytest

from tests.sim.faults import KINDS


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    fault_counts: Counter[str] = Counter()
    runs = 0
    for report in (r for reports in terminalreporter.stats.values() for r in reports):
        properties = dict(getattr(report, "user_properties", ()))
        if "fault_counts" in properties and report.when == "call":
            fault_counts.update(properties["fault_counts"])
            runs += properties["runs"]
    if runs:
        terminalreporter.section(f"simulated faults in {runs} seeds")
        for kind in KINDS:
            terminalreporter.line(f"{fault_counts[kind]:6}  {kind}")
