"""A requested working directory must be under one of the profile's roots once symlinks are resolved."""

from pathlib import Path

import pytest

from fleettrio.daemon.agents.launch.errors import LaunchError
from fleettrio.daemon.agents.launch.launcher import resolve_cwd


def test_directory_under_a_root_resolves_to_its_real_path(tmp_path: Path) -> None:
    (tmp_path / "root" / "a").mkdir(parents=True)
    (tmp_path / "link").symlink_to(tmp_path / "root")
    real = (tmp_path / "root").resolve()
    assert resolve_cwd(str(real), [str(real)]) == real
    assert resolve_cwd(str(tmp_path / "link" / "a"), [str(real)]) == real / "a"
    assert resolve_cwd(str(real / "a"), ["/nowhere", str(tmp_path / "link")]) == real / "a"


@pytest.mark.parametrize(
    "requested",
    ["{t}/root/../other", "{t}/other", "{t}/root/out", "{t}/rootless", "{t}/root/none", "{t}/root/file", "/"],
)
def test_directory_outside_the_roots_is_rejected(tmp_path: Path, requested: str) -> None:
    for name in ("root", "other", "rootless"):
        (tmp_path / name).mkdir()
    (tmp_path / "root" / "out").symlink_to(tmp_path / "other")
    (tmp_path / "root" / "file").write_text("")
    with pytest.raises(LaunchError) as caught:
        resolve_cwd(requested.format(t=tmp_path), [str(tmp_path / "root")])
    assert caught.value.reason == "cwd"


@pytest.mark.parametrize("requested", ["", "src", "../src", "~root/src", "~/../src", "/srv/\0x"])
def test_path_that_is_not_absolute_is_rejected(requested: str) -> None:
    with pytest.raises(LaunchError, match=r"`\.\.`"):
        resolve_cwd(requested, ["/"])


def test_symlink_loop_is_rejected(tmp_path: Path) -> None:
    (tmp_path / "loop").symlink_to(tmp_path / "loop")
    with pytest.raises(LaunchError):
        resolve_cwd(str(tmp_path / "loop"), [str(tmp_path)])


def test_error_does_not_reveal_whether_a_directory_outside_the_roots_exists(tmp_path: Path) -> None:
    (tmp_path / "root").mkdir()
    (tmp_path / "there").mkdir()
    messages = []
    for name in ("there", "nowhere"):
        with pytest.raises(LaunchError) as caught:
            resolve_cwd(str(tmp_path / name), [str(tmp_path / "root")])
        messages.append(str(caught.value).replace(name, "x"))
    assert messages[0] == messages[1]
