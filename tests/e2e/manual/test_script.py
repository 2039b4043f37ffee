"""Run the guide "Scripts and Python" as printed, and check its output."""

import re
import shlex
import sys
from pathlib import Path

from fleettrio.testing.fleet import Fleet
from tests.e2e import tutorial
from tests.e2e.tutorial import Machine, run_page

PAGE = (Path(__file__).resolve().parents[3] / "docs/how-to/script.md").read_text("utf-8")


def test_every_block_is_run():
    assert not re.findall(r"(?<!-->\n)```(?:sh|console)\n", PAGE)


def test_programs_work_as_the_guide_shows(tmp_path, monkeypatch):
    words_in_frame = (r"(?m)^5\d$", "COUNT")  # it gives the message's age
    monkeypatch.setattr(tutorial, "VOLATILE_PATTERNS", (words_in_frame, *tutorial.VOLATILE_PATTERNS))
    files = re.findall(r"(?ms)as `(\w+\.py)`[^`]*^```python\n(.*?)^```$", PAGE)
    assert len(files) == PAGE.count("```python")
    with Fleet(None, "desk") as fleet:
        desk = Machine("desk", tmp_path, fleet["desk"].env)
        desk.prefix = ["env"]
        desk.install("python", f'exec {shlex.quote(sys.executable)} "$@"')
        for name, code in files:
            (desk.home / name).write_text(code, "utf-8")
        run_page(PAGE, {"desk": desk})
