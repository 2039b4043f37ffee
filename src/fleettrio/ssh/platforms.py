"""The kinds of machine on which `connect` can install fleettrio, and the wheels for each. Nothing here does I/O."""

import re

import msgspec

PYTHON = "3.15"
"""The version that `connect` installs on. It is copied to a machine that lacks it."""
_OLDEST = {"glibc": (2, 28), "musl": (1, 2), "macOS": (11, 0)}
"""The oldest systems for which every dependency has a wheel."""
_PROCESSORS = {"Linux": ("x86_64", "aarch64"), "Darwin": ("arm64",)}
_LEGACY_TAGS = ("manylinux2014", "manylinux2010", "manylinux1")


def numbers(version: str) -> tuple[int, ...]:
    """Return the first numbers in a text such as `tmux 3.3a`, or nothing."""
    found = re.search(r"(\d{1,2})\.(\d{1,2})(?!\d)", version)
    return (int(found[1]), int(found[2])) if found else ()


def has_stable_name(system: str) -> bool:
    """Return whether `uname -n` identifies a machine. A Mac takes that name from its current network."""
    return system != "Darwin"


class Platform(msgspec.Struct, frozen=True):
    """What a binary must be built for."""

    system: str
    processor: str
    libc: str = ""
    """`glibc`, `musl` or `macOS`. Empty if it is unknown."""
    version: tuple[int, ...] = ()
    """The version of that."""

    def __str__(self) -> str:
        return f"{self.kind} {self.release}".strip()

    @property
    def kind(self) -> str:
        """The part that an upgrade of the system does not change."""
        return f"{self.system} {self.processor} {self.libc}".strip()

    @property
    def release(self) -> str:
        return ".".join(map(str, self.version))

    @property
    def problem(self) -> str:
        """Why the dependencies have no wheels for it. Empty if they have."""
        if self.processor not in _PROCESSORS.get(self.system, ()):
            return "it needs Linux on x86-64 or 64-bit Arm, or a Mac with Apple silicon"
        if self.libc not in _OLDEST:
            return "it needs glibc or musl"
        if self.version < _OLDEST[self.libc]:
            return "it needs {} {}.{} or newer".format(self.libc, *_OLDEST[self.libc])
        return ""

    def wheel_tags(self) -> list[str]:
        """Return the tags for `pip --platform`, best first. pip adds older ones only for macOS."""
        major, minor = self.version
        if self.libc == "macOS":
            names = [f"macosx_{major}_0"]
        elif self.libc == "musl":
            names = [f"musllinux_{major}_{each}" for each in range(minor, 0, -1)]
        else:
            names = [*(f"manylinux_{major}_{each}" for each in range(minor, 4, -1)), *_LEGACY_TAGS]
        return [f"{name}_{self.processor}" for name in names]

    def markers(self, python: str) -> dict[str, str]:
        """Return the values of the environment markers there, given the full version of its Python."""
        return {
            "implementation_name": "cpython",
            "implementation_version": python,
            "os_name": "posix",
            "platform_machine": self.processor,
            "platform_python_implementation": "CPython",
            "platform_system": self.system,
            "python_full_version": python,
            "python_version": python.rpartition(".")[0],
            "sys_platform": self.system.lower(),
        }
