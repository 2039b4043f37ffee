"""Versions are compared as numbers."""

import itertools

import pytest

from fleettrio import __version__
from fleettrio._util.versions import FLOOR, predates
from tests.compat.releases import LATEST, RELEASES


def test_versions_are_ordered_by_number():
    ordered = ["0", "0.1.0", "0.3.9", "0.3.10", "0.4", "0.5.0", "0.9.1", "0.10.0", "0.30.0", "1", "9" * 5_000]
    for earlier, later in itertools.combinations(ordered, 2):
        assert (predates(earlier, later), predates(later, earlier)) == (True, False)


@pytest.mark.parametrize("version", ["0.4", "0.4.0", "0.4.0rc1", "0.4.0.dev2", "0.4+7", "", ".", "bench", "²", "-1"])
def test_equal_or_unknown_version_is_neither_earlier_nor_later(version):
    assert (predates(version, "0.4.0"), predates("0.4.0", version)) == (False, False)


def test_every_release_predates_the_working_tree():
    assert all(predates(release, __version__) for release in RELEASES)


def test_the_floor_is_the_latest_release():
    assert FLOOR == LATEST
