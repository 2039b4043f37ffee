"""Scrape a daemon's metrics over HTTP, as Prometheus does."""

import contextlib
import http.client
from typing import Self

from prometheus_client.parser import text_string_to_metric_families

from fleettrio.bench.processes import MeasurementFailed
from fleettrio.testing.ports import held_port

_TIMEOUT_S = 60.0


class Scraper:
    """A context manager that reserves a loopback port. A daemon that is started with `env` serves its metrics there."""

    def __init__(self) -> None:
        self._holder = held_port()
        self._address = f"127.0.0.1:{self._holder.getsockname()[1]}"
        self.env = {"FLEETTRIO_METRICS_LISTEN": self._address}

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._holder.close()

    def scrape(self) -> str:
        """Return the metrics. Raises `MeasurementFailed`."""
        try:
            with contextlib.closing(http.client.HTTPConnection(self._address, timeout=_TIMEOUT_S)) as connection:
                connection.request("GET", "/metrics")
                response = connection.getresponse()
                text = response.read().decode()
        except (OSError, http.client.HTTPException) as error:
            raise MeasurementFailed(f"cannot scrape {self._address}: {error}") from None
        if response.status != http.client.OK:
            raise MeasurementFailed(f"cannot scrape {self._address}: status {response.status}")
        return text

    def total(self, name: str) -> float:
        """Scrape, and return the sum of a metric over all its labels."""
        families = text_string_to_metric_families(self.scrape())
        return sum(sample.value for family in families for sample in family.samples if sample.name == name)
