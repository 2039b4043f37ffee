"""A test shares its process with other threads, which must keep the real clocks and the real `sleep`."""

import re

from tests.architecture.sources import ROOT

PATCHES_TIME = re.compile(r"""(?:setattr|patch(?:\.\w+)?)\(\s*(?:(?:[\w.]+\.)?time,|f?"(?:\S+\.)?time\.\w+")""")


def test_no_test_replaces_an_attribute_of_the_time_module():
    files = (ROOT / "tests").rglob("*.py")
    offenders = [file.relative_to(ROOT) for file in files if PATCHES_TIME.search(file.read_text(encoding="utf-8"))]
    assert offenders == [], "use `patch_in_module` from tests/support/patching.py"
