"""`spawn` does not call an agent ready if the caller cannot see whether it has stopped at a question."""

import sys

import pytest

from fleettrio.testing.fleet import Fleet
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import attach
from tests.support.e2e.teams import PROFILE, grant

QUESTION = (
    " Trust this repository?\n\n /srv\n\n ❯ No, exit\n   Yes, I trust this repository\n\n"
    " enter to confirm · esc to cancel"
)


@pytest.fixture(scope="module")
def fleet(broker, room, tmp_path_factory):
    folder = tmp_path_factory.mktemp("asking")
    (folder / "ask.py").write_text(f"print({QUESTION!r}); input()", "utf-8")
    asking = (
        f'[[profile]]\nname = "asking"\ncommand = ["{sys.executable}", "ask.py"]\n'
        f'harness = "claude"\ncwd = "{folder}"\nmax = 8\n'
    )
    with Fleet(broker, "box", "guest", "peeker", more=PROFILE + asking, env=room.env) as fleet:
        grant(fleet, "guest", "spawn:asking", "spawn:shell")
        grant(fleet, "peeker", "spawn:asking", "peek")
        yield fleet


@pytest.mark.release_variants
@pytest.mark.parametrize(
    ("host", "caller", "profile", "outcome"),
    [
        ("guest", "", "asking", "started"),
        ("box", "lead", "asking", "started"),
        ("peeker", "", "asking", "blocked"),
        ("guest", "", "shell", "ready"),
    ],
)
def test_the_outcome_is_what_the_caller_can_know(fleet, host, caller, profile, outcome):
    token = attach(fleet[host], caller) if caller else None
    (result,) = fleet[host].ok("spawn", f"{profile}@box", "--count", "1", "--json", token=token).json()["agents"]
    assert result["outcome"] == outcome
    wait_until("it is listed", lambda: fleet[host].agent(result["agent"]))
    status = "idle" if outcome == "ready" else "blocked"
    wait_until(f"it is listed as {status}", lambda: fleet[host].agent(result["agent"]).status == status)


@pytest.mark.release
@pytest.mark.parametrize(("profile", "warns"), [("asking", True), ("shell", False)])
def test_a_single_spawn_warns_of_what_it_cannot_see(fleet, profile, warns):
    assert ("warning:" in fleet["guest"].ok("spawn", f"{profile}@box", "true").err) is warns
