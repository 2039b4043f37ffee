"""Build the optional Cython extension, and ship the benchmarks' peers. Other build settings are in pyproject.toml.

FLEETTRIO_EXTENSIONS   yes: require the extension; no: skip it; unset: build it if possible
FLEETTRIO_TRACE=1      enable line tracing for coverage; never use this for a wheel
FLEETTRIO_DEBUG=1      disable optimisation, add debug symbols and write an annotated `_fast.html` next to the source
"""

import glob
import os
import shutil
import sys

from setuptools import Extension, setup
from setuptools.command.build_py import build_py


class BuildWithPeers(build_py):
    """Copies `benchmarks/peers` into the package, so that `fleettrio bench` can run them without a checkout."""

    def run(self) -> None:
        super().run()
        if not self.editable_mode:
            folder = os.path.join(self.build_lib, "fleettrio", "bench", "peer_programs")
            os.makedirs(folder, exist_ok=True)
            for file in glob.glob("benchmarks/peers/*.py"):
                shutil.copy(file, folder)


def extensions() -> list[Extension]:
    wanted = os.environ.get("FLEETTRIO_EXTENSIONS", "")
    if wanted not in ("", "yes", "no"):
        raise SystemExit(f"FLEETTRIO_EXTENSIONS must be yes, no or unset, not {wanted!r}")
    if wanted == "no":
        return []
    trace = os.environ.get("FLEETTRIO_TRACE") == "1"
    debug = os.environ.get("FLEETTRIO_DEBUG") == "1"
    try:
        from Cython.Build import cythonize
    except ImportError:
        if wanted == "yes":
            raise
        return []
    extension = Extension(
        "fleettrio._fast",
        ["src/fleettrio/_fast.pyx"],
        depends=sorted(glob.glob("src/fleettrio/_fast_parts/*.pxi")),
        libraries=["dl", "pthread"] if sys.platform == "linux" else [],
        extra_compile_args=["-O0", "-g"] if debug else ["-O3", "-g0"],
        define_macros=[("CYTHON_TRACE_NOGIL", "1")] if trace else [],
    )
    built: list[Extension] = cythonize(
        [extension], annotate=debug, force=trace or debug, compiler_directives={"linetrace": trace}
    )
    for module in built:
        # setuptools only warns if an optional extension fails to build. Set this here, as cythonize() drops the flag.
        module.optional = wanted != "yes"
    return built


setup(ext_modules=extensions(), cmdclass={"build_py": BuildWithPeers})
