"""The key files during a rotation."""

import pytest

from fleettrio.config.paths import resolve_paths
from fleettrio.errors import ConfigError
from fleettrio.identity import rotation as steps
from fleettrio.identity.keys import Rotation, make_host_key, public_key, read_host_key, read_rotation, write_rotation
from fleettrio.wire.fleet import solo_fleet
from fleettrio.wire.rotation import apply_request, read_request


@pytest.fixture
def paths(tmp_path):
    paths = resolve_paths({"FLEETTRIO_HOME": str(tmp_path / "home")})
    write_rotation(paths, Rotation(next=steps.next_key(make_host_key(paths, "beta"))))
    return paths


def state(paths):
    key = read_host_key(paths)
    return key, read_rotation(paths, key)


def test_the_old_key_is_retired_only_after_the_overlap(paths):
    fleet = solo_fleet("test", public_key(read_host_key(paths)))
    fleet = apply_request(fleet, read_request(steps.pending_request(*state(paths), fleet, 0)))
    steps.switch_key(paths, *state(paths), 1_000)
    assert not steps.pending_request(*state(paths), fleet, 999 + steps.OVERLAP_MS)
    request = read_request(steps.pending_request(*state(paths), fleet, 1_000 + steps.OVERLAP_MS))
    assert (request.key.gen, request.retire) == (2, 1)


@pytest.mark.parametrize("writes", [1, 2])
def test_an_interrupted_switch_loses_no_key(paths, monkeypatch, writes):
    first, before = state(paths)
    remaining = iter(range(writes))

    def crashing(write):
        def run(*arguments):
            if next(remaining, None) is None:
                raise KeyboardInterrupt
            write(*arguments)

        return run

    with monkeypatch.context() as patch:
        for name in ("write_rotation", "write_host_key"):
            patch.setattr(steps, name, crashing(getattr(steps, name)))
        with pytest.raises(KeyboardInterrupt):
            steps.switch_key(paths, first, before, 0)
    if state(paths)[1].next:
        steps.switch_key(paths, *state(paths), 0)
    key, rotation = state(paths)
    assert (key, rotation.next, [old.key for old in rotation.old]) == (before.next, None, [first])


def test_a_damaged_file_is_reported_without_its_contents(paths):
    file, seed = paths.keys_dir / "rotation.json", state(paths)[1].next.seed
    file.write_text(file.read_text().replace(seed, seed[:-2]))
    with pytest.raises(ConfigError) as raised:
        state(paths)
    assert seed[:16] not in str(raised.value)
