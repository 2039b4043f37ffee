"""The checker, on histories that are written by hand."""

from __future__ import annotations

from tests.sim.checker import Exemptions


def test_only_the_first_exemption_that_holds_is_counted():
    exempt = Exemptions()
    assert not exempt.apply("order", clone=False)
    assert exempt.apply("order", retried=[], large_skew=True, clone=True)
    assert exempt == {"order: large skew": 1}
