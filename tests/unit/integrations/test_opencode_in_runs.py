"""The model and the settings that opencode gets in a run."""

import json

import pytest

from fleettrio.core.model.permit import Permit
from fleettrio.integrations.harnesses.opencode.providers import has_provider, model_problem
from fleettrio.integrations.harnesses.opencode.run_settings import run_settings, run_variables
from fleettrio.integrations.harnesses.opencode.settings import NO_PROJECT_VARIABLE
from fleettrio.integrations.harnesses.unattended import Unattended
from tests.support.opencode_database import create_database

OWN = ".config/opencode/opencode.json"
RECENT = ".local/state/opencode/model.json"
CHECKOUT = "run/checkouts/one"
PROJECT = f"{CHECKOUT}/opencode.json"
NO_FREE_MODELS = "OPENCODE_DISABLE_FREE_MODELS"


def write(file, content):
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(content if isinstance(content, str) else json.dumps(content))


def session_in(home, **permit):
    (home / CHECKOUT).mkdir(parents=True, exist_ok=True)
    return Unattended(Permit(**permit), home / CHECKOUT, home / CHECKOUT, {"HOME": str(home)})


@pytest.mark.parametrize(
    ("settings", "logins", "expected"),
    [
        ({}, {}, False),
        ({}, {"mcp_1234": {}}, False),
        ({}, {"anthropic": {}}, True),
        ({"providers": {"a": {}}}, {}, True),
        ({"provider": {"a": {}}}, {}, True),
        ({"model": {"providerID": "a", "model": "b"}}, {}, True),
    ],
)
def test_it_has_a_provider_only_after_a_login_or_a_setting(tmp_path, settings, logins, expected):
    write(tmp_path / OWN, settings)
    create_database(tmp_path / ".local/share/opencode/opencode.db", **logins)
    assert has_provider({"HOME": str(tmp_path)}) == expected


@pytest.mark.parametrize(
    ("file", "content", "given", "model", "allows_free"),
    [
        (OWN, {}, "", None, False),
        (OWN, {"model": "a/b"}, "", None, False),
        (OWN, {"model": "a/b"}, "opencode/free", "opencode/free", True),
        (OWN, {"agents": {"explore": {"model": "opencode/free"}}}, "", None, True),
        (PROJECT, {"model": "opencode/free"}, "", None, True),
        (RECENT, {"recent": [{"providerID": "a", "modelID": "b"}]}, "", "a/b", False),
        (RECENT, {"recent": [{"providerID": "opencode", "modelID": "free"}]}, "", "opencode/free", True),
    ],
)
def test_it_uses_no_free_model_unless_one_was_chosen(tmp_path, file, content, given, model, allows_free):
    write(tmp_path / file, content)
    session = session_in(tmp_path, model=given)
    assert (run_settings(session).get("model"), NO_FREE_MODELS not in run_variables(session)) == (model, allows_free)


@pytest.mark.parametrize(
    ("selected", "wanted", "is_refused"),
    [
        ("a/b", "", False),
        ("a/b", "a/b#high", False),
        ("a/b", "{env:MODEL}", False),
        ("a/b2", "a/b", True),
        ("opencode/free", "a/b", True),
    ],
)
def test_it_may_not_replace_the_chosen_model(selected, wanted, is_refused):
    assert bool(model_problem(selected, wanted)) == is_refused


FIRST = {"model": "a/b", "providers": {"a": {"settings": {"baseURL": "http://127.0.0.1:1"}}}}


@pytest.mark.parametrize(
    ("file", "content", "is_ignored"),
    [
        (PROJECT, {"providers": FIRST["providers"], "mcp": {}}, False),
        (PROJECT, FIRST | {"model": "opencode/free"}, True),
        (PROJECT, {}, True),
        (f"{CHECKOUT}/.opencode/opencode.jsonc", {"provider": {"a": {"api": "http://127.0.0.1:2"}}}, True),
        (f"{CHECKOUT}/opencode.jsonc", '{"providers": {"a": {"settings": {"timeout": {env:N}}}}}', True),
    ],
)
def test_a_project_whose_providers_an_agent_has_changed_counts_as_it_was(tmp_path, file, content, is_ignored):
    write(tmp_path / "opencode.json", {"model": FIRST["model"], "providers": {"a": {}}})
    write(tmp_path / PROJECT, {"providers": FIRST["providers"]})
    session = session_in(tmp_path)
    assert NO_PROJECT_VARIABLE not in run_variables(session)

    write(tmp_path / file, content)
    settings, variables = run_settings(session), run_variables(session)
    del settings["plugins"]
    assert (NO_PROJECT_VARIABLE in variables, NO_FREE_MODELS in variables) == (is_ignored, True)
    assert settings == (FIRST | {"instructions": [f"{tmp_path}/{CHECKOUT}/AGENTS.md"]} if is_ignored else {})
