"""The dependencies that are chosen for another machine, and the archive in which they travel."""

import os
import subprocess
from types import SimpleNamespace

import pytest
from packaging import tags

from fleettrio.ssh import bundle
from fleettrio.ssh.archive import LAST, pack
from fleettrio.ssh.platforms import Platform
from fleettrio.ssh.probe import Python

LINUX, MAC = Platform("Linux", "aarch64", "glibc", (2, 31)), Platform("Darwin", "arm64", "macOS", (15, 3))
NEEDS = ["top[extra]>=1", "old>=2,<3; python_version < '3.14'", "pip>=23", "pytest; extra == 'test'"]
KNOWN = {
    "top": SimpleNamespace(
        version="1.5+local", requires=["Mac_Only; sys_platform == 'darwin'", "more; extra == 'extra'"]
    ),
    "more": SimpleNamespace(version="7", requires=["top", "never; extra == 'extra'"]),
    "pip": SimpleNamespace(version="23.0", requires=None),
    "pytest": SimpleNamespace(version="9", requires=None),
}


@pytest.mark.parametrize(
    ("platform", "python", "further"), [(LINUX, "3.11.2", ["old<3,>=2"]), (MAC, "3.14.0", ["mac-only"])]
)
def test_markers_are_evaluated_for_the_other_machine(platform, python, further):
    chosen = bundle.requirements(NEEDS, KNOWN, platform.markers(python))
    assert set(chosen.values()) == {"top==1.5", "more==7", "pip>=23", *further}


def test_requirements_of_a_package_that_is_not_installed_here_are_followed(tmp_path, monkeypatch):
    rounds, source = [], tmp_path / "source"

    def install_wheels(folder, arguments, **_):
        rounds.append(wanted := [each for each in arguments if not each.startswith("-")])
        for name in wanted:
            (info := folder / f"{name.replace('-', '_')}-1.dist-info").mkdir(parents=True)
            further = "Requires-Dist: not-here-either; sys_platform == 'darwin'\n" * (name == "not-here")
            (info / "METADATA").write_text(f"Name: {name}\nVersion: 1\n{further}")

    for name in (
        "a.py",
        "_fast.pyx",
        "_fast.cpython-313-darwin.so",
        "_fast.cpython-311-darwin.so",
        "__pycache__/a.pyc",
    ):
        (source / name).parent.mkdir(exist_ok=True)
        (source / name).touch()
    (source / ".#a.py").symlink_to("an editor's lock")
    monkeypatch.setattr(bundle, "_PACKAGE", source)
    monkeypatch.setattr(bundle, "install_wheels", install_wheels)
    monkeypatch.setattr(bundle, "_own_requirements", lambda: ["not-here"])

    bundle.make_bundle(tmp_path / "build", MAC, Python("/python", "3.13.1", ".cpython-313-darwin.so"), None)

    assert rounds == [["not-here"], ["not-here-either"]]
    assert sorted(os.listdir(tmp_path / "build/packages/fleettrio")) == ["_fast.cpython-313-darwin.so", "a.py"]


def test_wheel_tags_are_those_that_the_system_can_load():
    linux = LINUX.wheel_tags()
    assert (linux[0], "manylinux2014_aarch64" in linux) == ("manylinux_2_31_aarch64", True)
    assert Platform("Linux", "x86_64", "musl", (1, 2)).wheel_tags() == ["musllinux_1_2_x86_64", "musllinux_1_1_x86_64"]
    assert MAC.wheel_tags() == list(tags.mac_platforms((15, 3), "arm64"))[:1]


def test_tar_restores_long_names_and_links_with_plain_modes(tmp_path):
    folder, there, long = tmp_path / "here", tmp_path / "there", f"{'d' * 120}/é {'f' * 150}"
    (folder / long).parent.mkdir(parents=True, mode=0o700)
    (folder / long).write_text("text")
    (folder / long).chmod(0o4777)
    (folder / "symbolic").symlink_to(long)
    (folder / "twin").hardlink_to(folder / long)
    there.mkdir()

    data = b"".join(pack(folder).chunks())
    subprocess.run(["tar", "-xzf", "-"], input=data, cwd=there, env=os.environ | {"LC_ALL": "C"}, umask=0, check=True)

    assert [(there / name).read_text() for name in (long, "symbolic", "twin", LAST)] == [*["text"] * 3, ""]
    assert (there / long).stat().st_mode & 0o7777 == 0o755
