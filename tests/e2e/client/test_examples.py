"""The example workers, run as shipped, and the modules that each form of the client imports."""

import subprocess
import sys
from pathlib import Path

import pytest

import fleettrio
from fleettrio.testing.hosts import end_process

ROOT = Path(__file__).parents[3]


@pytest.mark.parametrize("name", ["worker.py", "async_worker.py"])
def test_example_worker_replies_and_answers_across_a_restart(host, name):
    token = host.ok("token", "create", "--name", "upper", "--json").json()["token"]
    worker = subprocess.Popen(
        [sys.executable, ROOT / "examples/python" / name], env={**host.env, "FLEETTRIO_TOKEN": token}
    )
    try:
        assert host.ok("send", "upper", "hello", "--wait").text.strip() == "HELLO"
        host.kill()
        host.up()
        with fleettrio.connect(home=host.env["FLEETTRIO_HOME"], token=host.operator_token) as client:
            assert client.request("upper", "again").text == "AGAIN"
            assert [client.ask("upper", word).text for word in ("one", "two")] == ["ONE", "TWO"]
        assert worker.poll() is None
    finally:
        end_process(worker)


def test_guide_shows_the_example_as_shipped():
    code = (ROOT / "examples/python/worker.py").read_text().partition('"""\n\n')[2]
    assert f"```python\n{code}```" in (ROOT / "docs/how-to/script.md").read_text()


def run_python(host, code, **env):
    """Run code on the host without a terminal, and return the words that it prints."""
    command = [sys.executable, "-c", code]
    options = {"env": {**host.env, **env}, "stdin": subprocess.DEVNULL, "start_new_session": True}
    return subprocess.check_output(command, text=True, **options).split()


@pytest.mark.parametrize(
    ("code", "unwanted"),
    [
        ("import fleettrio", {"msgspec", "anyio", "fleettrio.client", "fleettrio.errors"}),
        ("import fleettrio.clients.hook", {"msgspec", "anyio", "fleettrio.client"}),
        ("import fleettrio; fleettrio.connect().agents(); fleettrio.ReplyTimeout", {"anyio", "trio", "asyncio"}),
    ],
)
def test_imports_stay_lazy(host, new_token, code, unwanted):
    modules = run_python(host, f"{code}; import sys; print(*sys.modules)", FLEETTRIO_TOKEN=new_token(host))
    assert "fleettrio" in modules
    assert unwanted.isdisjoint(modules)


def test_every_public_name_resolves():
    assert all(getattr(fleettrio, name) for name in fleettrio.__all__)
    assert set(fleettrio.__all__) <= set(dir(fleettrio))
    assert not hasattr(fleettrio, "Pool")


def test_operator_token_file_is_not_used(host):
    assert host.operator_token
    code = "import fleettrio\ntry: fleettrio.connect()\nexcept fleettrio.NoIdentity as error: print(error.reason)"
    assert run_python(host, code) == ["no-identity"]
