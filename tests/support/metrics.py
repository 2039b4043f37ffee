"""Read Prometheus metrics, and find the files and tools that go with them."""

import re
import subprocess
from pathlib import Path

from prometheus_client.parser import text_string_to_metric_families

from fleettrio.schema import Empty

ROOT = Path(__file__).parents[2]
EXAMPLES = ROOT / "examples/prometheus"
ALERTS = EXAMPLES / "alerts.yml"


class Exposition:
    """One scrape. Metric names are given without the `fleettrio_` prefix."""

    def __init__(self, text):
        self.text = text
        self.families = list(text_string_to_metric_families(text))
        self.samples = [sample for family in self.families for sample in family.samples]

    @classmethod
    def of(cls, host):
        with host.client() as client:
            return cls(client.call("metrics", Empty()).text)

    def __call__(self, name, **labels):
        """Return the sum of the matching series, of which there must be at least one."""
        found = [s.value for s in self.samples if s.name == f"fleettrio_{name}" and labels.items() <= s.labels.items()]
        assert found, (name, labels)
        return sum(found)

    def series(self):
        return {(sample.name, *sorted(sample.labels.items())) for sample in self.samples}

    def labels(self):
        """Return the label names of every metric."""
        return {
            family.name + "_total" * (family.type == "counter"): {name for s in family.samples for name in s.labels}
            for family in self.families
        }


def alert_names():
    return re.findall(r"- alert: (\w+)", ALERTS.read_text())


def promtool(*arguments, given=""):
    """Run promtool, which must succeed."""
    result = subprocess.run(["promtool", *map(str, arguments)], input=given, capture_output=True, text=True)
    assert result.returncode == 0, result.stdout + result.stderr
