"""The registry of harnesses, and the literal tables that must agree with it."""

import pkgutil
from importlib import resources

import msgspec
import pytest

from fleettrio._util.environment import HARNESS_MARKS
from fleettrio.integrations import harnesses
from fleettrio.integrations.harnesses import HARNESSES, find_integration, integration_of
from fleettrio.integrations.harnesses.record import Integration
from fleettrio.integrations.hook import FORWARDED_VARIABLES
from fleettrio.transports.harness import parse_harness

RECORDS = [integration_of(harness) for harness in HARNESSES]


def test_every_package_is_registered():
    assert {module.name for module in pkgutil.iter_modules(harnesses.__path__) if module.ispkg} == set(HARNESSES)


@pytest.mark.parametrize("name", ["", "line", "record", "claude.launch"])
def test_other_names_have_no_record(name):
    assert find_integration(name) is None


def test_no_field_of_the_record_has_a_default():
    assert all(field.required for field in msgspec.structs.fields(Integration))


def test_marks_are_those_of_the_records():
    assert set(HARNESS_MARKS) == {mark for record in RECORDS for mark in record.marks}


def test_the_hook_forwards_the_variables_of_terminals_and_records():
    wanted = {"TMUX", "TMUX_PANE", "HERDR_PANE_ID"}.union(*(record.hook_variables for record in RECORDS))
    assert set(FORWARDED_VARIABLES) == wanted


@pytest.mark.parametrize("harness", HARNESSES)
def test_record_has_marks_and_a_screen_description(harness):
    record = integration_of(harness)
    assert record.marks, "without a mark, its agents could pass for the operator"
    assert record.session_variable in (None, *record.marks)
    assert record.pid_variable in (None, *record.hook_variables)
    screen = resources.files("fleettrio.transports") / "harness" / f"{harness}.toml"
    assert harness in parse_harness(harness, screen.read_bytes()).programs
