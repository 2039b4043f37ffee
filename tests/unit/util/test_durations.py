"""The formatter of approximate durations."""

import pytest

from fleettrio._util.durations import format_duration


@pytest.mark.parametrize(
    ("seconds", "text"),
    [(-5, "0 s"), (90, "90 s"), (120, "2 min"), (5400, "90 min"), (8 * 3600 - 0.001, "8 h"), (172_800, "2 d")],
)
def test_duration_is_rounded_to_the_largest_unit_that_fits_twice(seconds, text):
    assert format_duration(seconds) == text
