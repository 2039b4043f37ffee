"""A laptop that manages a box. Their daemons run in the test's process, and use the real git."""

import secrets

import pytest

from tests.support.e2e.teams import PROFILE, grant, new_project, spawn_here, worktree_of
from tests.support.in_process import InProcessFleet, shared_process

LIMITS = "[files]\nmessage_bytes = 1000000\n"
PAIR = '[[profile]]\nname = "pair"\ncommand = ["cat"]\nruntime = "process"\nroots = ["/"]\nmax = 2\n'
PREPARED = PAIR.replace("pair", "prepared") + 'setup = "sh setup.sh"\nsandbox = ["env", "CAGE=1"]\nenv = {A = "a"}\n'


@pytest.fixture(scope="module", autouse=True)
def _reset_logging():
    """Replace the fixture that resets logging after each test: these daemons log for as long as the module runs."""
    with shared_process():
        yield


@pytest.fixture(scope="module")
def fleet():
    with InProcessFleet("laptop", "box", more=LIMITS + PROFILE.replace("beat_s = 1", "") + PAIR + PREPARED) as fleet:
        grant(fleet, "laptop", "manage:box", "spawn:shell@box")
        yield fleet


@pytest.fixture
def laptop(fleet):
    return fleet["laptop"]


@pytest.fixture
def box(fleet):
    return fleet["box"]


@pytest.fixture
def repo(tmp_path):
    return new_project(tmp_path)


@pytest.fixture
def name():
    return f"w{secrets.token_hex(3)}"


@pytest.fixture
def agent(laptop, repo, name):
    """The address of an agent on the box, whose group has its name."""
    return spawn_here(laptop, repo, "--name", name, "--group", name)[0]


@pytest.fixture
def tree(box, agent):
    return worktree_of(box, agent)
